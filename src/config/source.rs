//! Reads settings from a file, the environment and flags, with later sources overriding earlier ones. Errors say where
//! the bad value came from.

use std::{collections::BTreeMap, ffi::OsString, fmt, path::Path};

use moim_raft::user_file;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    Config, ExplicitDefaults, FullConfig,
    keys::{self, FULL_KEYS, FullKey, Key},
    value,
};

/// Why a configuration is unusable, and what to do about it. It maps to exit code 2.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem(String);

impl Problem {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Problem {}

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// `path:line`
    File(String),
    /// The variable's name.
    Variable(String),
    /// The flag, with its hyphens.
    Flag(String),
}

/// Each setting and its origin, in table order.
pub type Origins = Vec<(&'static Key, Origin)>;
/// Like [`Origins`], but for a [`FullConfig`].
pub type FullOrigins = Vec<(&'static FullKey, Origin)>;

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(location) => f.write_str(location),
            Self::Variable(name) => write!(f, "environment {name}"),
            Self::Flag(flag) => f.write_str(flag),
        }
    }
}

/// Builds a configuration. Add the sources in order of increasing precedence: file, environment, flags.
#[derive(Default)]
pub struct Settings {
    config: FullConfig,
    /// The source that last set each setting. Unrelated to the `origins` setting, which lists browser origins.
    origins: BTreeMap<&'static str, Origin>,
    /// True if the environment has [`PRESET_ROOMS_VARIABLE`].
    has_preset_rooms: bool,
}

/// The container files choose private rooms on the operator's behalf, and say so with this variable. Their value then
/// counts as a default, which may take nothing away. The name lacks moim's prefix, so that older releases ignore it.
const PRESET_ROOMS_VARIABLE: &str = "PRIVATE_ROOMS_PRESET";

impl Settings {
    /// Reads a TOML file.
    ///
    /// # Errors
    /// If the file cannot be read or is invalid.
    pub fn open(self, path: &Path) -> Result<Self, Problem> {
        self.file(&path.display().to_string(), &read_settings_file(path)?)
    }

    /// Reads only the named settings from a TOML file. All others keep their defaults and are not checked.
    #[doc(hidden)]
    pub fn read_some(path: &Path, names: &[&str]) -> Result<Config, Problem> {
        let is_wanted = |name: &str| keys::find_full(name).is_ok_and(|key| names.contains(&key.name));
        let settings =
            Self::default().apply_toml(&path.display().to_string(), &read_settings_file(path)?, is_wanted)?;
        let mut config = settings.config.base;
        config.fill_derived_defaults()?;
        Ok(config)
    }

    /// Reads the text of a TOML file. `path` is used in messages only.
    pub fn file(self, path: &str, text: &str) -> Result<Self, Problem> {
        self.apply_toml(path, text, |_| true)
    }

    fn apply_toml(mut self, path: &str, text: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Self, Problem> {
        let location_of = |offset: usize| format!("{path}:{}", line_column(text, offset));
        let table = DeTable::parse(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let hint = smart_punctuation_hint(text, offset);
            Problem::new(format!("{}: {}{hint}", location_of(offset), error.message()))
        })?;
        let mut entries = Vec::new();
        collect_toml_entries("", table.get_ref(), &mut entries);
        for TomlEntry { name, name_offset, value } in entries.into_iter().filter(|entry| is_wanted(&entry.name)) {
            let key = keys::find_full(&name).map_err(|near| {
                let hint = unknown_name_hint(&name, &near);
                Problem::new(format!("{}: unknown setting \"{name}\"; {hint}", location_of(name_offset)))
            })?;
            let flag_text = toml_value_to_flag_text(key, value)
                .map_err(|why| Problem::new(format!("{}: {name}: {why}", location_of(name_offset))))?;
            let location = location_of(value.span().start);
            let error_prefix = format!("{location}: {name}");
            if value.get_ref().is_array() {
                // Inside a TOML array, brackets can only be part of a name.
                keys::apply_setting(&mut self.config, key, &flag_text, &error_prefix)?;
            } else {
                apply_checking_brackets(&mut self.config, key, &flag_text, &error_prefix)?;
            }
            self.origins.insert(key.name, Origin::File(location));
        }
        Ok(self)
    }

    /// Reads the `MOIM_…` variables. An empty one counts as unset, because tools that compose environments often cannot
    /// omit a variable. It is refused, however, if the setting's default is more permissive than any value.
    pub fn environment(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Result<Self, Problem> {
        let is_ours = |(name, text): &(String, String)| {
            let is_for_cli = name == "MOIM_ADMIN" && is_admin_value_for_cli(text);
            is_setting_env_var(name) && !is_for_cli
        };
        let variables: Vec<_> = variables.into_iter().collect();
        self.has_preset_rooms = variables.iter().any(|(name, text)| name == PRESET_ROOMS_VARIABLE && !text.is_empty());
        for (name, text) in variables.into_iter().filter(is_ours) {
            let key = keys::find_full_variable(&name).map_err(|near| {
                Problem::new(format!(
                    "unknown variable {name} in the environment; did you mean {near}? Otherwise unset it"
                ))
            })?;
            // `docker --env-file` keeps quotes, and Windows line endings add a carriage return.
            let text = user_file::unquoted(&text);
            if text.is_empty() && key.has_role(keys::Role::PermissiveDefault) {
                return Err(Problem::new(format!(
                    "{name} is empty, and its default is permissive: set a value, or unset the variable. An empty list is \
                     written as a lone comma"
                )));
            }
            if !text.is_empty() {
                apply_checking_brackets(&mut self.config, key, text, &name)?;
                self.origins.insert(key.name, Origin::Variable(name));
            }
        }
        Ok(self)
    }

    /// Reads the values of flags.
    pub fn flags(mut self, given: impl IntoIterator<Item = (&'static Key, String)>) -> Result<Self, Problem> {
        self.origins.extend(apply_flags(&mut self.config.base, given)?);
        Ok(self)
    }

    /// Like [`Settings::flags`], but for a [`FullConfig`].
    pub fn full_flags(mut self, given: impl IntoIterator<Item = (&'static FullKey, String)>) -> Result<Self, Problem> {
        self.origins.extend(apply_flags(&mut self.config, given)?);
        Ok(self)
    }

    /// Reads a process's environment. Variables that are not UTF-8 are skipped, since they cannot be moim's.
    ///
    /// # Errors
    /// The same as for [`Settings::environment`].
    pub fn environment_of(self, variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Self, Problem> {
        let utf8 = variables.filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)));
        self.environment(utf8)
    }

    pub(crate) fn origin(&self, name: &str) -> Option<&Origin> {
        self.origins.get(name)
    }

    /// Returns the cluster limits that a source explicitly set to their default value.
    pub fn explicit_defaults(&self) -> ExplicitDefaults {
        let mut defaults = ExplicitDefaults::of(&self.config, |name| self.origins.contains_key(name));
        defaults.has_preset_rooms = self.has_preset_rooms;
        defaults
    }

    /// Validates and returns the configuration.
    pub fn finish(self) -> Result<Config, Problem> {
        self.explain().map(|(config, _)| config)
    }

    /// Like [`Settings::finish`], but also returns the origin of each value.
    pub fn explain(self) -> Result<(Config, Origins), Problem> {
        let (config, origins) = self.explain_full()?;
        let origins = origins.into_iter().filter_map(|(key, origin)| Some((keys::find(key.name).ok()?, origin)));
        Ok((config.into_base()?, origins.collect()))
    }

    /// Like [`Settings::explain`], but accepts settings that a [`Config`] cannot hold.
    pub fn explain_full(self) -> Result<(FullConfig, FullOrigins), Problem> {
        let origins = FULL_KEYS.iter().map(|key| (key, self.origins.get(key.name).cloned().unwrap_or(Origin::Default)));
        let origins = origins.collect();
        let mut config = self.into_unchecked()?;
        config.fill_derived_defaults()?;
        config.check()?;
        Ok((config, origins))
    }

    /// Returns the settings without filling in derived defaults or checking their consistency.
    pub(crate) fn into_unchecked(self) -> Result<FullConfig, Problem> {
        self.refuse_empty_join()?;
        Ok(self.config)
    }

    /// Refuses an empty `--join`, since `--join "$PEERS"` with an unset variable would start a separate cluster.
    fn refuse_empty_join(&self) -> Result<(), Problem> {
        match self.origins.get("join") {
            Some(origin @ (Origin::Flag(_) | Origin::Variable(_))) if self.config.join.is_empty() => {
                Err(Problem::new(format!(
                    "{origin} lists no nodes to join: give the peer addresses of the cluster's nodes, or leave it out \
                     for a single-node cluster"
                )))
            }
            _ => Ok(()),
        }
    }
}

fn read_settings_file(path: &Path) -> Result<String, Problem> {
    let text = user_file::read(path).and_then(|content| user_file::text(&content));
    text.map_err(|why| Problem::new(format!("cannot read the configuration {}: {why}", path.display())))
}

fn apply_flags<C: 'static>(
    config: &mut C,
    given: impl IntoIterator<Item = (&'static Key<C>, String)>,
) -> Result<Vec<(&'static str, Origin)>, Problem> {
    let mut origins = Vec::new();
    for (key, text) in given {
        let flag = format!("--{}", key.flag());
        apply_checking_brackets(config, key, &text, &flag)?;
        origins.push((key.name, Origin::Flag(flag)));
    }
    Ok(origins)
}

/// Sets `key` from a single string, rejecting a list that was mistakenly put in brackets. `[]` means an empty list,
/// except where that could allow more than intended.
fn apply_checking_brackets<C>(config: &mut C, key: &Key<C>, text: &str, origin: &str) -> Result<(), Problem> {
    if !key.many {
        return keys::apply_setting(config, key, text, origin);
    }
    let checked = match text {
        "[]" if key.has_role(keys::Role::PermissiveDefault) => {
            Err("[] may mean all or none; give it a value, or leave it out for the default".to_owned())
        }
        "[]" => Ok(""),
        _ => value::list::refuse_brackets(text).map(|()| text),
    };
    let text = checked.map_err(|why| Problem::new(format!("{origin}: {why}")))?;
    keys::apply_setting(config, key, text, origin)
}

type TomlValue<'i> = Spanned<DeValue<'i>>;

struct TomlEntry<'a, 'i> {
    name: String,
    name_offset: usize,
    value: &'a TomlValue<'i>,
}

fn collect_toml_entries<'a, 'i>(section: &str, table: &'a DeTable<'i>, entries: &mut Vec<TomlEntry<'a, 'i>>) {
    for (key, value) in table {
        let name = if section.is_empty() { key.get_ref().to_string() } else { format!("{section}.{}", key.get_ref()) };
        match value.get_ref() {
            DeValue::Table(inner) => collect_toml_entries(&name, inner, entries),
            _ => entries.push(TomlEntry { name, name_offset: key.span().start, value }),
        }
    }
}

fn toml_value_to_flag_text(key: &FullKey, value: &TomlValue<'_>) -> Result<String, String> {
    match value.get_ref() {
        DeValue::Array(items) if key.many => {
            let words: Result<Vec<_>, _> = items.iter().map(|item| toml_value_to_flag_text(key, item)).collect();
            Ok(words?.join(","))
        }
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().replace('_', "")),
        DeValue::Boolean(on) if key.is_switch() => Ok(on.to_string()),
        other => Err(format!("expected {}, found {}", key.kind, other.type_str())),
    }
}

/// `near` is the most similar name. A valid name written below a section header gets a hint of its own.
fn unknown_name_hint(name: &str, near: &str) -> String {
    match name.split_once('.').filter(|(_, rest)| keys::find_full(rest).is_ok()) {
        Some((_, meant)) => format!("did you mean \"{meant}\"? Its line must be above the first [section] header"),
        None => format!("did you mean \"{near}\"?"),
    }
}

/// Word processors insert these characters.
fn smart_punctuation_hint(text: &str, offset: usize) -> &'static str {
    let line_index = text.get(..offset).unwrap_or(text).matches('\n').count();
    let line = text.lines().nth(line_index).unwrap_or_default();
    if line.contains(['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        "; this line has curly quotes, write straight ones (\")"
    } else if line.contains(['\u{a0}', '\u{202f}']) {
        "; this line has a no-break space, write an ordinary one"
    } else {
        ""
    }
}

/// `line:column` of a byte offset. Both start at 1; columns count characters.
fn line_column(text: &str, offset: usize) -> String {
    let before = text.get(..offset.min(text.len())).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    format!("{line}:{column}")
}

const NON_SETTING_ENV_VARS: [&str; 11] = [
    // Names the settings file.
    "MOIM_CONFIG",
    // For scripts and container files.
    "MOIM_BIN",
    "MOIM_VERSION",
    "MOIM_COMMIT",
    // For commands and workers.
    "MOIM_NODES",
    "MOIM_PROGRAM",
    "MOIM_ENABLED",
    "MOIM_TOKEN",
    "MOIM_ADMIN_TOKEN_FILE",
    "MOIM_ADMIN_CA",
    "MOIM_WORKER_NAME",
];

/// True if a variable is meant as a setting. If a Kubernetes service is called moim, each pod gets variables such as
/// `MOIM_SERVICE_HOST` and `MOIM_PORT_3000_TCP`, which must not cause errors.
fn is_setting_env_var(name: &str) -> bool {
    let is_from_kubernetes = || {
        ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT_"].iter().any(|part| name.contains(part)) || name.ends_with("_PORT")
    };
    name.starts_with("MOIM_")
        && !NON_SETTING_ENV_VARS.contains(&name)
        && !name.starts_with("MOIM_TEST_")
        && !is_from_kubernetes()
}

/// `MOIM_ADMIN` also tells CLI commands which nodes to contact. True if the value can only be meant for that: a URL, a
/// host name or several addresses. A node needs an IP address to listen on.
fn is_admin_value_for_cli(text: &str) -> bool {
    let has_host_name = |address: &str| {
        let host_port = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        host_port.is_some_and(|(host, _)| host.starts_with(|c: char| c.is_ascii_alphabetic()))
    };
    text.contains("://") || text.contains(',') || has_host_name(text.trim())
}
