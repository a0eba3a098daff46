//! Messages that an operator imports, and the result of that.

use serde::{Deserialize, Serialize};

use super::{MessageContent, Namespace, Room, Stamp, User};

/// Approximate size of the numbers and lengths of a room or a message in a batch.
const ITEM_BASE_BYTES: usize = 32;

/// Messages for one room, in the order in which they are appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomImport {
    pub ns: Namespace,
    pub room: Room,
    /// Number of the room's messages in all commands of this import. A room that cannot hold them takes none.
    pub total: u64,
    pub messages: Vec<ImportedMessage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedMessage {
    pub at: Stamp,
    /// Idempotency key among the room's messages of the same time.
    pub digest: u64,
    pub user: User,
    pub text: String,
    pub fields: String,
}

impl RoomImport {
    pub(super) fn bytes(&self) -> usize {
        let messages = self
            .messages
            .iter()
            .map(|message| ITEM_BASE_BYTES + message.user.as_str().len() + message.content().bytes());
        ITEM_BASE_BYTES + self.ns.as_str().len() + self.room.as_str().len() + messages.sum::<usize>()
    }
}

impl ImportedMessage {
    pub(crate) fn content(&self) -> MessageContent<'_> {
        MessageContent { text: &self.text, fields: &self.fields, mid: None }
    }
}

/// Result of [`Command::Import`](super::Command::Import).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportOutcome {
    pub imported: u64,
    /// Number of messages that were imported before.
    pub skipped: u64,
    /// Number of imported messages that come after a newer one in their room.
    pub out_of_order: u64,
    /// Reason why the command stopped at the message after those that are counted.
    pub refusal: Option<ImportRefusal>,
}

/// Reason why a message is not imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportRefusal {
    TooOld,
    InFuture,
    TooManyMessages,
    TooManyBytes,
    /// The room's name is that of a direct conversation.
    Conversation,
}
