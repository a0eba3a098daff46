//! The results of one name's DNS lookups, which decide when to refresh it and when to warn the operator.

use std::{
    ffi::CStr,
    fmt,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// How often a name in use is looked up, so that its address is current when a connection needs it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Lookups that hang or fail for this long are reported as a problem.
const PROBLEM_THRESHOLD: Duration = Duration::from_secs(2);
/// A name is refreshed and reported for this long after its last use.
const USE_WINDOW: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LookupState {
    /// The result of the last successful lookup, in the system's order. The ports are 0.
    pub addresses: Vec<SocketAddr>,
    pub pending_since: Option<Instant>,
    /// Since when lookups have been pending, slow or failing. Only a quick success clears it.
    pub unconfirmed_since: Option<Instant>,
    pub error: Option<String>,
    pub last_use: Option<Instant>,
    last_end: Option<Instant>,
}

impl LookupState {
    pub fn begin_lookup(&mut self, now: Instant) {
        self.pending_since = Some(now);
        self.unconfirmed_since.get_or_insert(now);
    }

    pub fn end_lookup(&mut self, result: Result<Vec<SocketAddr>, String>, now: Instant) {
        let is_quick = self.pending_since.take().is_some_and(|began| now - began < PROBLEM_THRESHOLD);
        self.last_end = Some(now);
        self.error = match result {
            Ok(addresses) if addresses.is_empty() => Some("it has no address".to_owned()),
            Ok(addresses) => {
                self.addresses = addresses;
                None
            }
            Err(why) => Some(why),
        };
        if is_quick && self.error.is_none() {
            self.unconfirmed_since = None;
        }
    }

    /// True if this process has completed a lookup. Until then, any addresses come from an earlier process.
    pub fn was_looked_up(&self) -> bool {
        self.last_end.is_some()
    }

    /// True if the last lookup's response was that the name has no address.
    pub fn is_unknown_name(&self) -> bool {
        // The standard library reports only the text of a `getaddrinfo` error, so compare it with each code's text.
        // SAFETY: For a valid code, `gai_strerror` returns a string that lives as long as the program.
        let text = |code| unsafe { CStr::from_ptr(libc::gai_strerror(code)) }.to_string_lossy();
        let is_unknown =
            |why: &String| [libc::EAI_NONAME, libc::EAI_NODATA].iter().any(|code| why.ends_with(&*text(*code)));
        self.error.as_ref().is_some_and(is_unknown)
    }

    pub fn is_due_for_refresh(&self, now: Instant) -> bool {
        self.last_end.is_none_or(|end| now - end >= REFRESH_INTERVAL)
    }

    pub fn was_used_recently(&self, now: Instant) -> bool {
        self.last_use.is_some_and(|at| now - at < USE_WINDOW)
    }

    pub fn problem(&self, name: &str, now: Instant) -> Option<LookupProblem> {
        self.unconfirmed_since.is_some_and(|since| now - since >= PROBLEM_THRESHOLD).then(|| LookupProblem {
            name: name.to_owned(),
            error: self.error.clone(),
            address: self.addresses.first().copied(),
            is_unknown_name: self.is_unknown_name(),
        })
    }
}

/// A name whose lookups are slow or fail. Its text is a warning for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupProblem {
    pub name: String,
    /// `None` if the lookups are only slow.
    error: Option<String>,
    address: Option<SocketAddr>,
    is_unknown_name: bool,
}

impl fmt::Display for LookupProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "name resolution of {} ", self.name)?;
        match &self.error {
            Some(why) => write!(f, "fails ({why})")?,
            None => write!(f, "takes more than {} s", PROBLEM_THRESHOLD.as_secs())?,
        }
        if self.is_unknown_name {
            return f.write_str(". Check that the host is up, and its entry in DNS");
        }
        match self.address {
            Some(address) => write!(f, ", so this node uses its last address, {}", address.ip())?,
            None => f.write_str(", so this node cannot connect to it")?,
        }
        f.write_str(". Check the resolver's DNS servers (/etc/resolv.conf)")
    }
}
