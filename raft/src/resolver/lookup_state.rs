//! The results of the lookups of one name, and the decisions that follow from them.

use std::{
    ffi::CStr,
    fmt,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// Interval at which a name in use is looked up, so that its address is current when a connection needs it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which lookups must be pending or fail before that is a problem.
const PROBLEM_THRESHOLD: Duration = Duration::from_secs(2);
/// Time after its last use for which a name is still refreshed and reported.
const USE_WINDOW: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LookupState {
    /// Result of the last lookup that has succeeded, in the system's order. The ports are 0.
    pub addresses: Vec<SocketAddr>,
    /// Beginning of the pending lookup.
    pub pending_since: Option<Instant>,
    /// Beginning of the first lookup since the last one that has succeeded quickly.
    pub unconfirmed_since: Option<Instant>,
    /// Cause of the failure, if the last lookup has failed.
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

    /// True if a lookup of this process has ended. Before that, the addresses are those of an earlier process.
    pub fn was_looked_up(&self) -> bool {
        self.last_end.is_some()
    }

    /// True if a name server has responded to the last lookup that the name has no address.
    pub fn is_unknown_name(&self) -> bool {
        // The standard library reports only the text of an error of `getaddrinfo`.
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
