//! The error type of an application's calls to the cluster.

use std::fmt::{self, Display};

use moim_raft::command::Refusal;
use serde::{Serialize, Serializer};

use crate::chat::{
    external::commit_change::ExternalChangeError,
    wire::{refusal::ChatRefusal, server_events},
};

/// Why a call failed. A handler can send it as an ack, which then looks like the ack of a refused chat event:
///
/// ```no_run
/// # use moim::{AckSender, Namespace, SocketRef};
/// async fn greet(socket: SocketRef, chat: Namespace, ack: AckSender) {
///     let sent = match chat.publish_as(socket.user(), "lobby", "hello").await {
///         Ok(published) => ack.send(&published), // { ok: true, id, at }
///         Err(why) => ack.send(&why),            // { ok: false, error: { code, message, retry } }
///     };
///     // An error means that the client is gone.
///     sent.ok();
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// A stable code for programs, such as `not_member`, `too_many_rooms`, `mid_reused`, `bad_request` or
    /// `unavailable`.
    pub code: &'static str,
    /// A human-readable explanation.
    pub message: String,
    /// True if the error is transient and a retry is safe, even if this call took effect after all.
    pub retry: bool,
}

impl CallError {
    /// A permanent error: the call changed nothing, and never will.
    pub(super) fn refused(code: &'static str, why: impl Display) -> Self {
        Self { code, message: why.to_string(), retry: false }
    }

    /// A transient error, which may succeed on a retry.
    pub(super) fn transient(why: impl Display) -> Self {
        Self { code: "unavailable", message: why.to_string(), retry: true }
    }
}

impl Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CallError {}

impl Serialize for CallError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        server_events::refusal_json(self.code, &self.message, self.retry).serialize(serializer)
    }
}

impl From<ChatRefusal> for CallError {
    fn from(ChatRefusal { code, message, retry }: ChatRefusal) -> Self {
        Self { code, message: message.into_owned(), retry }
    }
}

impl From<ExternalChangeError> for CallError {
    fn from(why: ExternalChangeError) -> Self {
        match &why {
            ExternalChangeError::Refused(Refusal::NotMember) => Self::refused("not_member", why),
            ExternalChangeError::Refused(Refusal::TooManyRooms) => Self::refused("too_many_rooms", why),
            ExternalChangeError::Refused(Refusal::MidReused) => Self::refused("mid_reused", why),
            ExternalChangeError::Refused(Refusal::NotFound) => Self::refused("not_found", why),
            ExternalChangeError::Refused(Refusal::Forbidden) => Self::refused("forbidden", why),
            ExternalChangeError::Refused(Refusal::Blocked) => Self::refused("blocked", why),
            ExternalChangeError::DiskFull(_) => Self::refused("disk_full", why),
            ExternalChangeError::Refused(_)
            | ExternalChangeError::NotKnown(_)
            | ExternalChangeError::Unavailable(_) => Self::transient(why),
        }
    }
}
