//! The operators who may use the admin port. A file lists their names, roles and token hashes.
//!
//! ```text
//! admin-tokens-file:   ada operate sha256:9f86d081884c7d659a2feaa0c55ad015…
//! ```
//!
//! Tokens are 32 random bytes, so they cannot be brute-forced even with the hash, and a plain hash is enough.

use std::{fmt, path::Path, str::FromStr, time::Duration};

use moim_raft::user_file::{self, FileReadResult, FileWatcher, redacted_path};
use parking_lot::RwLock;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use crate::config::value;

const OPERATOR_FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Distinguishes a hash from a token, which has the same number of digits.
const TOKEN_HASH_PREFIX: &str = "sha256:";

/// What an operator may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Only `GET /metrics`.
    Metrics,
    /// The status of the cluster and its nodes, without the chat's content.
    Monitor,
    /// Every `GET` that shows state.
    Read,
    /// May read and change the chat, but not change the cluster.
    Backend,
    /// Everything.
    Operate,
    /// Only worker links.
    Worker,
}

impl Role {
    pub const ALL: [Self; 6] = [Self::Metrics, Self::Monitor, Self::Read, Self::Backend, Self::Operate, Self::Worker];

    pub fn includes(self, other: Self) -> bool {
        let is_implied = match self {
            Self::Operate => true,
            Self::Backend => Self::Read.includes(other),
            Self::Read => Self::Monitor.includes(other),
            Self::Monitor => other == Self::Metrics,
            Self::Metrics | Self::Worker => false,
        };
        self == other || is_implied
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Metrics => "metrics",
            Self::Read => "read",
            Self::Operate => "operate",
            Self::Worker => "worker",
            Self::Monitor => "monitor",
            Self::Backend => "backend",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let role = Self::ALL.into_iter().find(|role| role.as_str() == text);
        role.ok_or_else(|| "the role must be metrics, monitor, read, backend, operate or worker".to_owned())
    }
}

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    pub name: String,
    pub role: Role,
    hash: [u8; 32],
}

impl Operator {
    /// Creates an operator with this token. `Display` formats it as a line for the file.
    pub fn new(name: &str, role: Role, token: &str) -> Self {
        Self { name: name.to_owned(), role, hash: Sha256::digest(token).into() }
    }

    /// Compares in constant time, so that the time taken reveals nothing about the hash.
    fn matches_token_hash(&self, hash: &[u8; 32]) -> bool {
        self.hash.iter().zip(hash).fold(0, |differing_bits, (ours, theirs)| differing_bits | (ours ^ theirs)) == 0
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {TOKEN_HASH_PREFIX}", self.name, self.role)?;
        self.hash.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Operator {
    type Err = String;

    /// Errors never quote the line, because it may contain a token by mistake.
    fn from_str(line: &str) -> Result<Self, String> {
        let [name, role, hash] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err("a line must have three fields: name, role and hash".to_owned());
        };
        value::name::parse(name).map_err(|_| "a name may only contain letters, digits, \"-\", \"_\" and \".\"")?;
        let hash = hash.strip_prefix(TOKEN_HASH_PREFIX).and_then(parse_token_hash);
        let hash = hash.ok_or_else(|| format!("a hash must be {TOKEN_HASH_PREFIX} and 64 hexadecimal digits"))?;
        Ok(Self { name: name.to_owned(), role: role.parse()?, hash })
    }
}

fn parse_token_hash(text: &str) -> Option<[u8; 32]> {
    let digits: Vec<u8> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect::<Option<_>>()?;
    if digits.len() != 64 {
        return None;
    }
    let bytes: Vec<u8> = digits.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect();
    bytes.try_into().ok()
}

/// The operators listed in `admin-tokens-file`.
#[derive(Debug, Default)]
pub struct Operators {
    /// Watches no file if the port requires no tokens.
    watcher: FileWatcher,
    operators: RwLock<Vec<Operator>>,
    changed: Notify,
}

impl Operators {
    /// # Errors
    /// If the file is unreadable or invalid. The error says what to do.
    pub fn open(file: Option<&Path>) -> Result<Self, String> {
        let Some(file) = file else { return Ok(Self::default()) };
        let watcher = FileWatcher::open(vec![file.to_owned()], OPERATOR_FILE_POLL_INTERVAL);
        let operators = operators_file_text(&watcher.contents()[0]).and_then(|text| parse_operators(&text));
        let operators = operators.map_err(|why| format!("--admin-tokens-file {}: {why}", redacted_path(file)))?;
        Ok(Self { watcher, operators: RwLock::new(operators), ..Self::default() })
    }

    pub fn is_token_required(&self) -> bool {
        !self.watcher.files().is_empty()
    }

    pub fn find(&self, token: &str) -> Option<Operator> {
        let hash = Sha256::digest(token).into();
        let operators = self.operators.read();
        // `fold` compares with every line. `find` would stop early, and its timing would reveal which line matches.
        operators
            .iter()
            .filter(|operator| operator.matches_token_hash(&hash))
            .fold(None, |found, operator| found.or(Some(operator.clone())))
    }

    /// True if the file still names this operator, with the same role and token.
    pub fn contains(&self, operator: &Operator) -> bool {
        self.operators.read().contains(operator)
    }

    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Reloads the file when it changes. Never returns.
    pub async fn watch(&self) {
        let reload = |contents: &[FileReadResult]| {
            operators_file_text(&contents[0]).and_then(|text| self.reload(&text)).map_err(|why| {
                let file = self.watcher.files()[0].display();
                format!("admin-tokens-file: {file}: {why}. The previous tokens stay valid")
            })
        };
        self.watcher.clone().run(reload, |error| tracing::warn!("{error}")).await;
    }

    /// An invalid text changes nothing.
    fn reload(&self, text: &str) -> Result<(), String> {
        let parsed = parse_operators(text)?;
        let mut operators = self.operators.write();
        if *operators != parsed {
            tracing::info!("admin-tokens-file has changed; valid tokens from now on: {}", parsed.len());
            *operators = parsed;
            self.changed.notify_waiters();
        }
        Ok(())
    }
}

fn operators_file_text(content: &FileReadResult) -> Result<String, String> {
    user_file::text(content.as_ref()?)
}

/// Parses all lines except blank ones and comments. A file without operators is refused, because it was probably
/// truncated or is still being written.
fn parse_operators(text: &str) -> Result<Vec<Operator>, String> {
    let lines = text.lines().map(str::trim).enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let parse = |(index, line): (usize, &str)| line.parse().map_err(|why| format!("line {}: {why}", index + 1));
    let operators: Vec<Operator> = lines.map(parse).collect::<Result<_, _>>()?;
    if operators.is_empty() {
        Err("it lists no tokens; \"moim token admin --role operate\" writes a token and its line".to_owned())
    } else {
        Ok(operators)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_is_found_by_exact_token() {
        let ada = Operator::new("ada", Role::Operate, "one");
        let probe = Operator::new("probe", Role::Metrics, "two");
        let text = format!("{ada}\n\n# Prometheus\n  {probe}\r\n");
        assert_eq!(parse_operators(&text), Ok(vec![ada.clone(), probe.clone()]));
        let operators = Operators { operators: RwLock::new(vec![ada.clone(), probe.clone()]), ..Operators::default() };
        assert_eq!((operators.find("one"), operators.find("two")), (Some(ada.clone()), Some(probe)));
        let listed_hash = ada.to_string().rsplit(' ').next().map(str::to_owned).unwrap_or_default();
        for wrong in ["", "One", "one ", "on", &listed_hash, listed_hash.trim_start_matches(TOKEN_HASH_PREFIX)] {
            assert_eq!(operators.find(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn invalid_file_revokes_no_token() {
        let old = Operator::new("old", Role::Read, "one");
        let new = Operator::new("new", Role::Read, "two");
        let operators = Operators { operators: RwLock::new(vec![old.clone()]), ..Operators::default() };
        for broken in [String::new(), "nonsense".to_owned(), format!("{new}\nnonsense\n")] {
            assert!(operators.reload(&broken).is_err());
            assert_eq!((operators.find("one"), operators.find("two")), (Some(old.clone()), None));
        }
        assert_eq!(operators.reload(&new.to_string()), Ok(()));
        assert_eq!((operators.find("one"), operators.find("two")), (None, Some(new)));
    }

    #[test]
    fn error_names_the_invalid_line_without_quoting_it() {
        let secret = "5ec4e7".repeat(11)[..64].to_owned();
        let good = Operator::new("ada", Role::Read, "one").to_string();
        for (line, why) in [
            (format!("ada operate {secret}"), "sha256:"),
            (format!("ada operate sha256:{secret}0"), "64 hexadecimal digits"),
            (format!("ada operate sha256:{}", &secret[1..]), "64 hexadecimal digits"),
            (format!("ada admin sha256:{secret}"), "metrics, monitor, read, backend, operate or worker"),
            (format!("a/b read sha256:{secret}"), "a name may only contain"),
            (secret.clone(), "three fields"),
            (format!("ada read sha256:{secret} more"), "three fields"),
        ] {
            let error = parse_operators(&format!("{good}\n{line}\n")).unwrap_err();
            assert!(error.starts_with("line 2: ") && error.contains(why), "{error}");
            assert!(!error.contains(&secret[1..]), "{error}");
        }
    }

    #[test]
    fn file_without_operators_is_refused() {
        for nobody in ["", "\n# ada\n"] {
            assert!(parse_operators(nobody).unwrap_err().contains("moim token admin"));
        }
    }
}
