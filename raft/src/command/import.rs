//! Messages that an operator imports from another chat system, and the outcome of the import.

use serde::{Deserialize, Serialize};

use super::{MessageContent, Namespace, Room, Stamp, User};

/// Approximate size of the fixed fields of a room or message in a batch.
const ITEM_BASE_BYTES: usize = 32;

/// Messages to append to one room, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomImport {
    pub ns: Namespace,
    pub room: Room,
    /// Number of this room's messages in the whole import. A room that cannot hold them all accepts none.
    pub total: u64,
    pub messages: Vec<ImportedMessage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedMessage {
    pub at: Stamp,
    /// Idempotency key, among the room's messages with the same time.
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
    /// Number of messages that had already been imported.
    pub skipped: u64,
    /// Number of imported messages that come after a newer one in their room.
    pub out_of_order: u64,
    /// Why the command stopped. It refers to the first message that is not counted above.
    pub refusal: Option<ImportRefusal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportRefusal {
    TooOld,
    InFuture,
    TooManyMessages,
    TooManyBytes,
    /// The room's name belongs to a direct conversation.
    Conversation,
}
