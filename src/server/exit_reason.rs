//! The reasons why a node stops running.

use moim_raft::{Error, Result};

use crate::node::upgrade::PendingUpgradeExec;

/// The message for the operator of a removed node.
pub const REMOVED: &str = "this node was removed from its cluster, and its id is never used again. To bring this \
    machine back as a new node, move its data directory aside and start it again";

/// Why a node stopped without an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// A shutdown was requested.
    Shutdown,
    /// The node was permanently removed from its cluster.
    Removed,
    /// The node cannot safely use its data directory, which is damaged, outdated or in use. The text tells the operator
    /// what to do.
    Unsafe(String),
}

/// The outcome of running a node that can be [upgraded in place](crate::node::upgrade).
pub enum Ended {
    Exit(ExitReason),
    /// The node has left its clients' connections open, and the process must now be replaced.
    Upgrade(PendingUpgradeExec),
}

impl Ended {
    /// Why the node stopped, unless that was requested.
    pub(crate) fn failure_reason(outcome: &Result<Self>) -> Option<String> {
        match outcome {
            Ok(Self::Exit(ExitReason::Shutdown) | Self::Upgrade(_)) => None,
            Ok(Self::Exit(ExitReason::Removed)) => Some(REMOVED.to_owned()),
            Ok(Self::Exit(ExitReason::Unsafe(why))) => Some(why.clone()),
            Err(error) => Some(error.why().to_owned()),
        }
    }

    /// The exit reason of a process that cannot replace itself. It always has one, because it refuses every upgrade.
    pub(crate) fn into_exit_reason(self) -> Result<ExitReason> {
        match self {
            Self::Exit(reason) => Ok(reason),
            Self::Upgrade(_) => Err(Error::fatal("this process cannot replace itself")),
        }
    }
}

/// Maps a store error to the node's outcome. A refusal is not a failure: it needs an operator's decision.
pub(super) fn store_error_to_exit(error: Error) -> Result<Ended> {
    match error {
        Error::Refused(why) => Ok(Ended::Exit(ExitReason::Unsafe(why))),
        error => Err(error),
    }
}
