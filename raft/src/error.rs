//! Errors, grouped by what the caller should do.
//!
//! A command that the state refuses is not an error. It produces a [`crate::command::Reply`], which is the same on
//! every node.

use std::{fmt, io};

/// Why a store operation failed.
#[derive(Clone, Debug)]
pub enum Error {
    /// Transient: nothing was started, or the outcome is unknown. A later retry can succeed.
    Unavailable(String),
    /// Permanent, such as a wrong flag, a foreign directory or a damaged file. The text says what to do.
    Refused(String),
    /// The node can no longer uphold its guarantees and must stop, as after a failed write or an inconsistent state.
    Fatal(String),
    /// The cluster has no space for the command, which had no effect. A retry fails until an operator frees space.
    DiskFull(String),
}

pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub fn unavailable(why: impl fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }

    pub fn refused(why: impl fmt::Display) -> Self {
        Self::Refused(why.to_string())
    }

    pub(crate) fn disk_full() -> Self {
        let why = "the cluster's disks are full (disk.stop), so nothing was stored: enlarge them, or delete data";
        Self::DiskFull(why.to_owned())
    }

    /// The reason, without the kind of error.
    pub fn why(&self) -> &str {
        match self {
            Self::Unavailable(why) | Self::Refused(why) | Self::Fatal(why) | Self::DiskFull(why) => why,
        }
    }

    pub fn fatal(why: impl fmt::Display) -> Self {
        Self::Fatal(why.to_string())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(why) => write!(f, "unavailable: {why}"),
            Self::Refused(why) => write!(f, "refused: {why}"),
            Self::Fatal(why) => write!(f, "fatal: {why}"),
            Self::DiskFull(why) => write!(f, "disk full: {why}"),
        }
    }
}

impl std::error::Error for Error {}

/// openraft's storage traits use `io::Error`. Any such error is fatal for the node.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        io::Error::other(error.to_string())
    }
}
