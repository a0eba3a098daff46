//! The error that a [`Server`](super::Server) returns when it cannot start or continue.

use std::{fmt, io};

use super::{REMOVED, app_config::rewrite_flags_as_fields};
use crate::config::Problem;

/// Why a server cannot start or continue. If `main` returns it, the process prints the reason and exits with code 1.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A setting is invalid. The text says which one, and how to fix it.
    Settings(String),
    /// The data directory cannot be used safely: it is damaged, outdated or in use. The text says what to do.
    Unsafe(String),
    /// The node was permanently removed from its cluster.
    Removed,
    /// The cluster cannot do this now. A later retry can succeed.
    Unavailable(String),
    /// Something else failed, such as a port, a disk or the operating system.
    Failed(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Settings(why) | Self::Unsafe(why) | Self::Unavailable(why) | Self::Failed(why) => why,
            Self::Removed => REMOVED,
        })
    }
}

/// Prints the same text as `Display`, because Rust uses `Debug` for an error returned from `main`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self::Settings(rewrite_flags_as_fields(&problem.to_string()))
    }
}

impl From<moim_raft::Error> for Error {
    fn from(error: moim_raft::Error) -> Self {
        match error {
            moim_raft::Error::Refused(why) => Self::Settings(rewrite_flags_as_fields(&why)),
            moim_raft::Error::Unavailable(why) => Self::Unavailable(why),
            moim_raft::Error::Fatal(why) | moim_raft::Error::DiskFull(why) => Self::Failed(why),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
