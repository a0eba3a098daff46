//! The ways in which a node ends.

use moim_raft::{Error, Result};

use crate::node::upgrade::PendingUpgradeExec;

/// Text for the operator of a node that was removed.
pub const REMOVED: &str = "this node was removed from its cluster, and its id is never used again. To bring this \
    machine back as a new node, move its data directory aside and start it again";

/// Reason why a node ended without an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// A shutdown was requested.
    Shutdown,
    /// The node was permanently removed from its cluster.
    Removed,
    /// The node cannot safely use its data directory: it is damaged, an old copy or in use. The text says what an
    /// operator has to do.
    Unsafe(String),
}

/// End of a node that can be [upgraded in place](crate::node::upgrade).
pub enum Ended {
    Exit(ExitReason),
    /// The node has left its clients' connections open. The process has to be replaced now.
    Upgrade(PendingUpgradeExec),
}

impl Ended {
    /// Reason for an end that nobody requested.
    pub(crate) fn failure_reason(outcome: &Result<Self>) -> Option<String> {
        match outcome {
            Ok(Self::Exit(ExitReason::Shutdown) | Self::Upgrade(_)) => None,
            Ok(Self::Exit(ExitReason::Removed)) => Some(REMOVED.to_owned()),
            Ok(Self::Exit(ExitReason::Unsafe(why))) => Some(why.clone()),
            Err(error) => Some(error.why().to_owned()),
        }
    }

    /// The exit reason of a process that cannot replace itself. There always is one, because it refuses every upgrade.
    pub(crate) fn into_exit_reason(self) -> Result<ExitReason> {
        match self {
            Self::Exit(reason) => Ok(reason),
            Self::Upgrade(_) => Err(Error::fatal("this process cannot replace itself")),
        }
    }
}

/// Maps an error of the store to the node's end. A refusal needs an operator's decision, and is not a failure.
pub(super) fn store_error_to_exit(error: Error) -> Result<Ended> {
    match error {
        Error::Refused(why) => Ok(Ended::Exit(ExitReason::Unsafe(why))),
        error => Err(error),
    }
}
