//! Failpoints: named places where a test can crash this process or make its disk fail. Each is one line, such as
//! `fail::point("log-after-write")?`. They exist only with debug assertions, so release builds contain none.
//!
//! The `fail` crate is not used, because these points only need to fire on the n-th hit, and it cannot abort or return
//! an I/O error without a closure at each call site.

#[cfg(debug_assertions)]
pub use armed::{FAILPOINTS, arm};

#[cfg(debug_assertions)]
pub(crate) use armed::{io, point};

#[cfg(debug_assertions)]
#[doc(hidden)]
pub use crate::aliases::fail::*;

/// Runs the action that a test has armed at this point, if any.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub(crate) fn point(_: &'static str) -> crate::Result<()> {
    Ok(())
}

/// Like [`point`], for callers that need the kind of the I/O error.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub(crate) fn io(_: &'static str) -> std::io::Result<()> {
    Ok(())
}

#[cfg(debug_assertions)]
mod armed {
    use std::{collections::HashMap, io};

    use parking_lot::Mutex;

    use crate::error::{Error, Result};

    /// The names of all failpoints.
    pub const FAILPOINTS: [&str; 13] = [
        "log-before-write",
        "log-after-write",
        "log-after-sync",
        "vote-before-save",
        "vote-after-save",
        "checkpoint-before-batch",
        "checkpoint-after-flush",
        "snapshot-before-rename",
        "snapshot-after-rename",
        "install-before-current",
        "install-after-current",
        "purge",
        "peer-send",
    ];

    type FailpointAction = Box<dyn FnOnce() -> io::Result<()> + Send>;

    static ARMED_FAILPOINTS: Mutex<Option<HashMap<&str, (u64, FailpointAction)>>> = Mutex::new(None);

    /// Runs `act` once, on the `nth` hit of the point `name` from now on, where 1 is the next.
    ///
    /// # Panics
    /// If there is no such point.
    pub fn arm(name: &str, nth: u64, act: impl FnOnce() -> io::Result<()> + Send + 'static) {
        let point = FAILPOINTS.into_iter().find(|point| *point == name).expect("a known point");
        let mut armed = ARMED_FAILPOINTS.lock();
        armed.get_or_insert_default().insert(point, (nth.max(1), Box::new(act)));
    }

    /// Runs the action that a test has armed at this point, if any.
    pub(crate) fn point(name: &'static str) -> Result<()> {
        io(name).map_err(|e| Error::fatal(format!("{name}: {e}")))
    }

    /// Like [`point`], for callers that need the kind of the I/O error.
    pub(crate) fn io(name: &'static str) -> io::Result<()> {
        debug_assert!(FAILPOINTS.contains(&name), "{name} is not in the list");
        let mut armed = ARMED_FAILPOINTS.lock();
        let Some((hits_left, _)) = armed.as_mut().and_then(|armed| armed.get_mut(name)) else { return Ok(()) };
        *hits_left -= 1;
        if *hits_left > 0 {
            return Ok(());
        }
        let due = armed.as_mut().and_then(|armed| armed.remove(name));
        drop(armed);
        due.map_or(Ok(()), |(_, act)| act())
    }
}
