//! Reasons why a server does not run, for the last line of a program.

use std::{fmt, io};

use super::{REMOVED, app_config::rewrite_flags_as_fields};
use crate::config::Problem;

/// Reason why a server cannot start or continue. A program may return it from `main`, which then prints this reason and
/// exits with 1.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The settings cannot be used. The text says which one, and what to do.
    Settings(String),
    /// The data directory cannot be used safely: it is damaged, an old copy or in use. The text says what to do.
    Unsafe(String),
    /// The node was permanently removed from its cluster.
    Removed,
    /// The cluster cannot do this now. A later retry can succeed.
    Unavailable(String),
    /// Something else went wrong: a port, a disk, the operating system.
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

/// The same text as `Display`, because this is what Rust prints of an error that `main` returns.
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
            moim_raft::Error::Fatal(why) => Self::Failed(why),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
