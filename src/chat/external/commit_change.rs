//! Commits changes that do not come from a client: an operator's through the admin API, or the application's.

use std::{
    fmt,
    time::{Duration, Instant},
};

use moim_raft::{
    command::{Command, Position, Refusal, Reply, Stamp},
    level::Level,
    state::AppliedCommand,
};
use tokio::time::{sleep, timeout};

use crate::chat::{Chat, delivery::message_trace};

const CHANGE_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait until the cluster supports a command's feature level. The leader of a new cluster needs a moment to
/// learn that all nodes do.
const CLUSTER_LEVEL_TIMEOUT: Duration = Duration::from_secs(3);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExternalChangeError {
    /// The state machine refused it, and nothing was changed.
    Refused(Refusal),
    /// These nodes run a version that does not support the command, so it was not proposed. The list is empty if the
    /// cluster has not yet learned whether all nodes support it.
    NotKnown(Vec<String>),
    /// There was no response in time. The change may have been made, or may be made later.
    Unavailable(String),
    /// The cluster has no space for it, and nothing was changed.
    DiskFull(String),
}

impl From<moim_raft::Error> for ExternalChangeError {
    fn from(error: moim_raft::Error) -> Self {
        match error {
            moim_raft::Error::DiskFull(why) => Self::DiskFull(why),
            error => Self::Unavailable(error.why().to_owned()),
        }
    }
}

impl fmt::Display for ExternalChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused(Refusal::NotFound) => "there is no such room, or it holds nothing of that kind",
            Self::Refused(Refusal::NotMember) => "this user is not in that room",
            Self::Refused(Refusal::TooManyRooms) => "this user is in as many rooms as limits.rooms-per-user allows",
            Self::Refused(Refusal::MidReused) => {
                "this mid was used for another message; use a new one for each message"
            }
            Self::Refused(Refusal::Forbidden) => "this room is a direct conversation between other users",
            Self::Refused(Refusal::Conversation) => "this applies only to rooms, not to direct conversations",
            Self::Refused(Refusal::Blocked) => "one user of this direct conversation has blocked the other",
            Self::Refused(Refusal::TooLarge) => "edits have grown this room to twice history.bytes; raise that setting",
            Self::Refused(Refusal::StaleRevision(stored)) => {
                return write!(f, "this message has revision {stored}; a new edit needs a higher one");
            }
            Self::Refused(_) => "the state has changed meanwhile; try again",
            Self::NotKnown(nodes) if nodes.is_empty() => {
                "the cluster does not know yet whether all of its nodes support this; try again"
            }
            Self::NotKnown(nodes) => {
                let nodes = nodes.join(", ");
                return write!(f, "this needs a newer version of moim on {nodes}; nothing was changed");
            }
            Self::Unavailable(why) | Self::DiskFull(why) => why,
        })
    }
}

impl Chat {
    /// Writes a command to the log, and waits until this node has delivered its effects.
    pub async fn commit_external_change(&self, command: Command) -> Result<AppliedCommand, ExternalChangeError> {
        self.await_level(command.level()).await?;
        let timeout_message =
            "the log is not accepting writes; the change will be applied as soon as there is a quorum";
        let applied = timeout(CHANGE_COMMIT_TIMEOUT, self.store.propose_and_wait(command)).await;
        let applied = applied.map_err(|_| ExternalChangeError::Unavailable(timeout_message.to_owned()))??;
        match &applied.reply {
            Reply::Refused(refusal) => Err(ExternalChangeError::Refused(*refusal)),
            _ => Ok(applied),
        }
    }

    pub(crate) async fn await_level(&self, level: Level) -> Result<(), ExternalChangeError> {
        let level_supported = async {
            while !self.store.cluster_supports(level) {
                sleep(LEVEL_POLL_INTERVAL).await;
            }
        };
        let waited = timeout(CLUSTER_LEVEL_TIMEOUT, level_supported).await;
        waited.map_err(|_| ExternalChangeError::NotKnown(self.nodes_without_level(level)))
    }

    fn nodes_without_level(&self, level: Level) -> Vec<String> {
        let mut nodes = moim_raft::internal::member_nodes(&self.store);
        nodes.retain(|node| !node.info.levels.contains(level));
        nodes.into_iter().map(|node| node.info.name).collect()
    }

    /// Posts a message on behalf of the server, and returns its id and time. `command` comes from
    /// [`ExternalMessage`](super::post_message::ExternalMessage), and `by` labels its origin in this node's log lines.
    pub async fn post_message(&self, command: Command, by: &str) -> Result<(Position, Stamp), ExternalChangeError> {
        let arrived_at = Instant::now();
        let applied = self.commit_external_change(command).await?;
        self.metrics.record_if_new_message(&applied, arrived_at);
        message_trace::trace_message_acked(&applied, by, arrived_at);
        match applied.reply {
            Reply::Published { position, at } | Reply::Direct { position, at, .. } => Ok((position, at)),
            other => Err(ExternalChangeError::Unavailable(format!("the log gave an unexpected reply: {other:?}"))),
        }
    }
}
