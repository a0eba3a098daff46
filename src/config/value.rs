//! The text formats of setting values. Each is a small module with `parse` and its inverse, `show`.

/// Numbers with units: `500ms`, `120s`, `7d`, `1h30m`, `2 weeks`.
pub mod duration {
    use std::time::Duration;

    struct Unit {
        symbol: &'static str,
        words: &'static [&'static str],
        ms: u64,
    }

    /// Largest first, so that `show` finds the shortest text.
    const DURATION_UNITS: [Unit; 5] = [
        Unit { symbol: "d", words: &["day", "days"], ms: 86_400_000 },
        Unit { symbol: "h", words: &["hour", "hours"], ms: 3_600_000 },
        Unit { symbol: "m", words: &["min", "minute", "minutes"], ms: 60_000 },
        Unit { symbol: "s", words: &["sec", "second", "seconds"], ms: 1_000 },
        Unit { symbol: "ms", words: &["millisecond", "milliseconds"], ms: 1 },
    ];
    /// Weeks are parsed, but shown as days.
    const WEEK_UNIT: Unit = Unit { symbol: "w", words: &["week", "weeks"], ms: 7 * 86_400_000 };

    pub fn parse(text: &str) -> Result<Duration, String> {
        parse_duration_millis(text).map(Duration::from_millis).ok_or_else(|| {
            format!("\"{text}\" is not a duration; write a number and a unit, such as 500ms, 120s, 10m or 7d")
        })
    }

    /// Sums all parts, in milliseconds. `None` if a part is invalid or there are none.
    fn parse_duration_millis(text: &str) -> Option<u64> {
        let mut rest = text.trim();
        let mut sum = None;
        while !rest.is_empty() {
            let (number, after_number) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
            let after_number = after_number.trim_start();
            let name_length = after_number.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after_number.len());
            let (name, after_unit) = after_number.split_at(name_length);
            let mut units = DURATION_UNITS.iter().chain([&WEEK_UNIT]);
            let unit = units.find(|unit| unit.symbol == name || unit.words.contains(&name))?;
            let part_ms = number.parse::<u64>().ok()?.checked_mul(unit.ms)?;
            sum = Some(part_ms.checked_add(sum.unwrap_or(0))?);
            rest = after_unit.trim_start();
        }
        sum
    }

    /// Uses the largest unit that gives a whole number: `120s` is shown as `2m`.
    pub fn show(value: &Duration) -> String {
        let ms = value.as_millis() as u64;
        match DURATION_UNITS.iter().find(|unit| ms != 0 && ms.is_multiple_of(unit.ms)) {
            Some(unit) => format!("{}{}", ms / unit.ms, unit.symbol),
            None => "0s".into(),
        }
    }
}

/// A number of bytes: `4MiB`, `64KiB`, `4MB` (4,000,000), `100B` or `100`.
pub mod bytes {
    const BINARY_SIZE_UNITS: [(&str, usize); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
    /// These are parsed but never shown.
    const DECIMAL_SIZE_UNITS: [(&str, usize); 3] = [("GB", 1_000_000_000), ("MB", 1_000_000), ("KB", 1_000)];

    pub fn parse(text: &str) -> Result<usize, String> {
        let wrong = || format!("\"{text}\" is not a size; write a number and a unit, such as 512B, 64KiB or 4MiB");
        let trimmed = text.trim();
        let (number, unit) = trimmed.split_at(trimmed.find(|c: char| !c.is_ascii_digit()).unwrap_or(trimmed.len()));
        let unit = if unit.is_empty() { "B" } else { unit.trim_start() };
        let mut units = BINARY_SIZE_UNITS.iter().chain(&DECIMAL_SIZE_UNITS);
        let (_, factor) = units.find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or_else(wrong)?;
        let number: usize = number.parse().map_err(|_| wrong())?;
        number.checked_mul(*factor).ok_or_else(wrong)
    }

    pub fn show(value: &usize) -> String {
        match BINARY_SIZE_UNITS.iter().find(|(_, unit)| *value != 0 && value.is_multiple_of(*unit)) {
            Some((name, unit)) => format!("{}{name}", value / unit),
            None => "0B".into(),
        }
    }
}

pub mod bytes_or_none {
    pub fn parse(text: &str) -> Result<Option<usize>, String> {
        if text.is_empty() { Ok(None) } else { super::bytes::parse(text).map(Some) }
    }

    pub fn show(value: &Option<usize>) -> String {
        value.as_ref().map(super::bytes::show).unwrap_or_default()
    }
}

pub mod count {
    pub fn parse(text: &str) -> Result<usize, String> {
        text.parse().map_err(|_| format!("\"{text}\" is not a whole number"))
    }

    pub fn show(value: &usize) -> String {
        value.to_string()
    }
}

/// Defines the format of a limit: a value in another format, or `none`, which stands for the type's maximum.
macro_rules! limit_format {
    ($name:ident, $format:ident, $type:ty) => {
        pub mod $name {
            pub fn parse(text: &str) -> Result<$type, String> {
                if text.trim().eq_ignore_ascii_case(super::NO_LIMIT) {
                    return Ok(<$type>::MAX);
                }
                super::$format::parse(text).map_err(|why| format!("{why}. For no limit, write \"{}\"", super::NO_LIMIT))
            }

            pub fn show(value: &$type) -> String {
                if *value == <$type>::MAX { super::NO_LIMIT.to_owned() } else { super::$format::show(value) }
            }
        }
    };
}

pub(super) const NO_LIMIT: &str = "none";

limit_format!(count_limit, count, usize);
limit_format!(duration_limit, duration, std::time::Duration);
limit_format!(bytes_limit, bytes, usize);

pub mod switch {
    pub fn parse(text: &str) -> Result<bool, String> {
        text.parse().map_err(|_| format!("\"{text}\" is neither true nor false"))
    }

    pub fn show(value: &bool) -> String {
        value.to_string()
    }
}

/// A percentage: `80%`, or `80`.
pub mod percent {
    pub fn parse(text: &str) -> Result<u64, String> {
        let number = text.trim().trim_end_matches('%').trim_end();
        let percent = number.parse().ok().filter(|percent| *percent <= 100);
        percent.ok_or_else(|| format!("\"{text}\" is not a percentage; write one from 0% to 100%, such as 80%"))
    }

    pub fn show(value: &u64) -> String {
        format!("{value}%")
    }
}

/// A URL path: `/ws`, `/ws/` or `ws`. It is stored without a trailing slash, so `/` becomes empty.
pub mod url_path {
    use crate::client::accept::health_and_admission::HEALTH_PROBE_PATHS;

    pub fn parse(text: &str) -> Result<String, String> {
        let text = text.trim();
        let path = format!("/{}", text.strip_prefix('/').unwrap_or(text));
        let path = path.strip_suffix('/').unwrap_or(&path);
        match find_flaw(text, path) {
            Some(why) => Err(format!("\"{text}\" {why}; use your clients' path option, such as /ws")),
            None => Ok(path.to_owned()),
        }
    }

    fn find_flaw(typed: &str, path: &str) -> Option<String> {
        // The characters that RFC 3986 allows in a path. Clients disagree on how to send others.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/-._~!$&'()*+,;=:@%".contains(c);
        if typed.is_empty() {
            Some("is empty".to_owned())
        } else if typed.contains("://") {
            Some("is a whole URL".to_owned())
        } else if let Some(forbidden) = path.chars().find(|c| !is_allowed(*c)) {
            Some(match forbidden {
                '?' => "has a query".to_owned(),
                '#' => "has a fragment".to_owned(),
                other => format!("has the character {other:?}, which a URL cannot contain"),
            })
        } else if path.split('/').skip(1).any(|segment| ["", ".", ".."].contains(&segment)) {
            Some("has an empty segment, . or .., which browsers and balancers may remove".to_owned())
        } else if HEALTH_PROBE_PATHS.contains(&path) {
            Some("is the path of a health probe".to_owned())
        } else {
            None
        }
    }

    pub fn show(value: &str) -> String {
        if value.is_empty() { "/" } else { value }.to_owned()
    }
}

pub mod count_or_none {
    pub fn parse(text: &str) -> Result<Option<usize>, String> {
        if text.is_empty() { Ok(None) } else { super::count::parse(text).map(Some) }
    }

    pub fn show(value: &Option<usize>) -> String {
        value.map(|count| count.to_string()).unwrap_or_default()
    }
}

/// A listen address: `IP:PORT`, `localhost:PORT`, or a bare port for loopback.
pub mod address {
    use std::net::{Ipv4Addr, SocketAddr};

    pub fn parse(text: &str) -> Result<SocketAddr, String> {
        parse_with_default_host(text, Ipv4Addr::LOCALHOST)
    }

    pub(super) fn parse_with_default_host(text: &str, default: Ipv4Addr) -> Result<SocketAddr, String> {
        let whole = match text.trim().split_once(':') {
            None => format!("{default}:{}", text.trim()),
            // `:3000` may come from an unset variable, so it must not open a port that is private by default.
            Some(("", port)) if default.is_unspecified() => format!("{default}:{port}"),
            Some((host, port)) if host.eq_ignore_ascii_case("localhost") => format!("{}:{port}", Ipv4Addr::LOCALHOST),
            Some(_) => text.trim().to_owned(),
        };
        whole.parse().map_err(|_| {
            format!("\"{text}\" is not a listen address; write PORT or IP:PORT, such as 127.0.0.1:3000 or [::]:3000")
        })
    }

    pub fn show(value: &SocketAddr) -> String {
        value.to_string()
    }
}

/// Like [`address`], but a bare port listens on all interfaces.
pub mod public_address {
    use std::net::{Ipv4Addr, SocketAddr};

    pub use super::address::show;

    pub fn parse(text: &str) -> Result<SocketAddr, String> {
        super::address::parse_with_default_host(text, Ipv4Addr::UNSPECIFIED)
    }
}

/// Another machine's `host:port`, where the host may be a name. A scheme and trailing slash, as in etcd or NATS
/// addresses, are removed.
pub mod host_port {
    pub fn parse(text: &str) -> Result<Option<String>, String> {
        if text.is_empty() { Ok(None) } else { parse_host_port(text).map(Some) }
    }

    pub fn show(value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }

    pub(super) fn parse_host_port(text: &str) -> Result<String, String> {
        let address = text.split_once("://").map_or(text, |(_, rest)| rest).trim_end_matches('/');
        let is_host = |host: &str| !host.is_empty() && !host.contains(|c: char| c == '/' || c.is_whitespace());
        let parts = address.rsplit_once(':');
        if parts.is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0)) {
            Ok(address.to_string())
        } else {
            Err(format!("\"{text}\" is not in the form HOST:PORT, such as node2:3200"))
        }
    }
}

pub mod host_ports {
    pub fn parse(text: &str) -> Result<Vec<String>, String> {
        super::list::parse(text)?.iter().map(|item| super::host_port::parse_host_port(item)).collect()
    }

    pub fn show(value: &[String]) -> String {
        super::list::show(value)
    }
}

/// A comma-separated list.
pub mod list {
    pub fn parse(text: &str) -> Result<Vec<String>, String> {
        Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_string).collect())
    }

    pub fn show(value: &[String]) -> String {
        value.join(",")
    }

    /// Refuses a list in brackets, as JSON and Helm write it, because the brackets would become part of the names. A
    /// single word in brackets, such as `[ops]`, may be a name and only causes a [warning](crate::Config::warnings).
    pub fn refuse_brackets(text: &str) -> Result<(), String> {
        let Some(inner) = text.trim().strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) else {
            return Ok(());
        };
        // In `[a],[b]` the outer brackets are not a pair: these are two names.
        let is_one_pair = inner.find(']').is_none_or(|close| inner[..close].contains('['));
        let is_single_word = !inner.contains([' ', ',', '"', '\'']);
        if !is_one_pair || is_single_word {
            return Ok(());
        }

        let separator = if inner.contains([',', '"', '\'']) { ',' } else { ' ' };
        let items: Vec<&str> = inner.split(separator).map(|item| item.trim().trim_matches(['"', '\''])).collect();
        Err(format!(
            "{text} is a list in brackets; use only commas: \"{}\". If the brackets belong to a name, add a comma at \
             the end",
            items.join(",")
        ))
    }
}

/// Networks: `10.0.0.0/8`, or single addresses.
pub mod networks {
    use std::net::IpAddr;

    use ipnet::IpNet;

    pub fn parse(text: &str) -> Result<Vec<IpNet>, String> {
        super::list::parse(text)?.iter().map(|item| parse_ip_network(item)).collect()
    }

    fn parse_ip_network(text: &str) -> Result<IpNet, String> {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network
            .map_err(|_| format!("\"{text}\" is not a network; write one like 10.0.0.0/8, 2001:db8::/32 or 192.0.2.1"))
    }

    /// A single address is shown without its prefix length.
    pub fn show(value: &[IpNet]) -> String {
        let show_network = |network: &IpNet| {
            if network.prefix_len() == network.max_prefix_len() {
                network.addr().to_string()
            } else {
                network.to_string()
            }
        };
        value.iter().map(show_network).collect::<Vec<_>>().join(",")
    }
}

pub mod text {
    pub fn parse(text: &str) -> Result<String, String> {
        Ok(text.to_string())
    }

    pub fn show(value: &str) -> String {
        value.to_string()
    }
}

/// The name of a token claim.
pub mod claim {
    pub fn parse(text: &str) -> Result<String, String> {
        match text.trim() {
            "" => Err("a claim name cannot be empty".to_owned()),
            name => Ok(name.to_owned()),
        }
    }

    pub fn show(value: &str) -> String {
        value.to_owned()
    }
}

pub mod claim_or_none {
    pub fn parse(text: &str) -> Result<Option<String>, String> {
        Ok(super::claim::parse(text).ok())
    }

    pub fn show(value: &Option<String>) -> String {
        value.clone().unwrap_or_default()
    }
}

/// Client abilities: `edit,delete`, `all` or `none`.
pub mod abilities {
    use crate::config::Ability;

    pub fn parse(text: &str) -> Result<Vec<Ability>, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "all" => Ok(Ability::ALL.to_vec()),
            "none" => Ok(Vec::new()),
            _ => super::list::parse(text)?.iter().map(|word| word.parse()).collect(),
        }
    }

    pub fn show(value: &[Ability]) -> String {
        match value {
            [] => "none".to_owned(),
            some => some.iter().map(|ability| ability.as_str()).collect::<Vec<_>>().join(","),
        }
    }
}

/// A log filter in tracing's syntax: `info`, or `warn,moim=debug`.
pub mod log_filter {
    /// Level names from other software. tracing would take such a word for a module name, and log only that module.
    const LOG_LEVEL_SYNONYMS: [(&str, &str); 8] = [
        ("warning", "warn"),
        ("err", "error"),
        ("critical", "error"),
        ("fatal", "error"),
        ("notice", "info"),
        ("verbose", "debug"),
        ("all", "trace"),
        ("none", "off"),
    ];

    pub fn parse(text: &str) -> Result<String, String> {
        let filter = text.split(',').map(|part| replace_log_level_synonym(part.trim())).collect::<Vec<_>>().join(",");
        if let Some((word, level)) = filter.split(',').find_map(find_mistyped_log_level) {
            return Err(format!("\"{word}\" is not a log level; did you mean {level}?"));
        }
        // An embedding application sets up logging itself, so its filter is not checked here.
        #[cfg(feature = "cli")]
        tracing_subscriber::EnvFilter::try_new(&filter)
            .map_err(|why| format!("\"{text}\" is not a filter ({why}); write a level, such as info, or moim=debug"))?;
        Ok(filter)
    }

    /// Returns `word` and the level that it nearly matches, since tracing would take a typo for a module name too.
    fn find_mistyped_log_level(word: &str) -> Option<(&str, &'static str)> {
        let distance = |level: &str| strsim::osa_distance(&word.to_ascii_lowercase(), level);
        let near = ["error", "warn", "info", "debug", "trace"].into_iter().find(|level| distance(level) <= 2)?;
        (distance(near) > 0).then_some((word, near))
    }

    fn replace_log_level_synonym(text: &str) -> String {
        let (module, level) = text.rsplit_once('=').unwrap_or(("", text));
        let synonym = LOG_LEVEL_SYNONYMS.iter().find(|(word, _)| word.eq_ignore_ascii_case(level));
        match (synonym, module) {
            (None, _) => text.to_owned(),
            (Some((_, level)), "") => (*level).to_owned(),
            (Some((_, level)), module) => format!("{module}={level}"),
        }
    }

    pub fn show(value: &str) -> String {
        value.to_string()
    }
}

/// A node's name. It is used in file names, shell commands (`--restart 'CMD {name}'`) and addresses, so only plain
/// characters are allowed.
pub mod name {
    const NODE_NAME_LENGTH_MAX: usize = 63;

    pub fn parse(text: &str) -> Result<String, String> {
        let plain = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
        if text.len() <= NODE_NAME_LENGTH_MAX && plain && !text.starts_with(['-', '.']) {
            Ok(text.to_string())
        } else {
            Err(format!(
                "\"{text}\" is not a valid node name; use up to {NODE_NAME_LENGTH_MAX} letters, digits, \"-\", \"_\" \
                 and \".\""
            ))
        }
    }

    pub fn show(value: &str) -> String {
        value.to_string()
    }
}

pub mod path {
    use std::path::{Path, PathBuf};

    pub fn parse(text: &str) -> Result<PathBuf, String> {
        if text.is_empty() { Err("a path cannot be empty".into()) } else { Ok(text.into()) }
    }

    pub fn show(value: &Path) -> String {
        value.display().to_string()
    }
}

pub mod path_or_none {
    use std::path::PathBuf;

    pub fn parse(text: &str) -> Result<Option<PathBuf>, String> {
        Ok(Some(text).filter(|text| !text.is_empty()).map(PathBuf::from))
    }

    pub fn show(value: &Option<PathBuf>) -> String {
        value.as_deref().map(super::path::show).unwrap_or_default()
    }
}

/// Comma-separated paths, stored as one string.
pub mod paths_or_none {
    pub use super::path_or_none::{parse, show};
}

pub mod auth {
    use crate::config::Auth;

    pub fn parse(text: &str) -> Result<Option<Auth>, String> {
        match text {
            "" => Ok(None),
            "open" => Ok(Some(Auth::Open)),
            "jwt" => Ok(Some(Auth::Jwt)),
            "hook" => Ok(Some(Auth::Hook)),
            other => Err(format!("\"{other}\" is not an authentication mode; choose open, jwt or hook")),
        }
    }

    pub fn show(value: &Option<Auth>) -> String {
        match value {
            None => "",
            Some(Auth::Open) => "open",
            Some(Auth::Jwt) => "jwt",
            Some(Auth::Hook) => "hook",
        }
        .into()
    }
}

pub mod log_format {
    use crate::config::LogFormat;

    pub fn parse(text: &str) -> Result<LogFormat, String> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            other => Err(format!("\"{other}\" is not a log format; choose text or json")),
        }
    }

    pub fn show(value: &LogFormat) -> String {
        match value {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        }
        .into()
    }
}

pub(crate) mod text_type {
    use crate::config::TextType;

    pub fn parse(text: &str) -> Result<TextType, String> {
        match text {
            "any" => Ok(TextType::Any),
            "string" => Ok(TextType::String),
            other => Err(format!("\"{other}\" is not a text type; choose any or string")),
        }
    }

    pub fn show(value: &TextType) -> String {
        match value {
            TextType::Any => "any",
            TextType::String => "string",
        }
        .into()
    }
}
