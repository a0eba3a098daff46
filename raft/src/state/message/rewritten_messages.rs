//! Deduplicates messages that the application rewrites before they are stored. Added in level 12.
//!
//! The application may rewrite each attempt differently, so the `mid`'s record holds the hash of what the client sent.
//! Only that hash enters the log, because the original may be a text that must not be stored.

use super::deduplication::MidRecord;
use crate::{
    command::{Command, DirectMessage, Effect, MessageContent, Refusal, Reply, Room, User},
    disk::kv::KeyBytes,
    keys,
    state::{Proposer, State, room::direct_messages::recipient_scope, session::Session},
};

/// A client's message with a `mid`.
struct RetryableMessage<'a> {
    session: Session,
    content: MessageContent<'a>,
    /// `None` for the first message of a conversation.
    room: Option<Room>,
    /// The other user, if the message goes to a conversation.
    to: Option<User>,
    mid_key: KeyBytes,
}

impl State {
    /// The hashes that this message's `mid` may be stored with, one for each way to name its destination: by recipient
    /// (in a conversation) and by room. Empty unless the command is a message with a `mid`.
    pub fn mid_hashes(&self, command: &Command) -> Vec<u64> {
        let Some(RetryableMessage { session, content, room, to, .. }) = self.retryable_message(command) else {
            return Vec::new();
        };
        let scopes = to.as_ref().map(recipient_scope).into_iter().chain(room.map(|room| room.to_string()));
        scopes.map(|scope| self.message_hash(&session.ns, &scope, &content)).collect()
    }

    /// The reply to the first attempt, if this message is a retry of a message with one of these hashes.
    pub fn reply_to_retry(&self, command: &Command, hashes: &[u64]) -> Option<Reply> {
        let RetryableMessage { room, mid_key, .. } = self.retryable_message(command)?;
        let MidRecord { position, at, content } = self.get_row(&mid_key)?;
        if !hashes.contains(&content) || !self.is_in_mid_window(at) {
            return None;
        }
        match command {
            Command::Direct { .. } => Some(Reply::Direct { room, position, at }),
            _ => Some(Reply::Published { position, at }),
        }
    }

    pub(in crate::state) fn publish_rewritten(
        &mut self,
        by: Proposer,
        message: &Command,
        original_hashes: &[u64],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        if let Some(reply) = self.reply_to_retry(message, original_hashes) {
            return Ok(reply);
        }
        let reply = self.dispatch_command(by, message, effects)?;
        // If this stored a new `mid`, give it the hash of the original.
        if let Some(RetryableMessage { mid_key, .. }) = self.retryable_message(message)
            && let Some(&first_hash) = original_hashes.first()
            && let Some(record) = self.get_row::<MidRecord>(&mid_key)
            && record.position == self.position
        {
            self.put_row(mid_key, &MidRecord { content: first_hash, ..record });
        }
        Ok(reply)
    }

    fn retryable_message<'a>(&self, command: &'a Command) -> Option<RetryableMessage<'a>> {
        let (by, room, to, content) = match command {
            Command::Publish { by, room, text, mid } => {
                (by, Some(room), None, MessageContent { text, fields: "", mid: mid.as_deref() })
            }
            Command::PublishObject { by, room, text, fields, mid } => {
                (by, Some(room), None, MessageContent { text, fields, mid: mid.as_deref() })
            }
            Command::Direct { by, message } => {
                let DirectMessage { to, text, fields, mid, .. } = &**message;
                (by, None, Some(to), MessageContent { text, fields, mid: mid.as_deref() })
            }
            _ => return None,
        };
        let mid = content.mid?;
        let session = self.session_at_epoch(by).ok()?;
        let Session { ns, user, .. } = &session;
        // A command names either the room or the recipient. For a conversation, look up the other.
        Some(RetryableMessage {
            content,
            room: room.cloned().or_else(|| self.conversation_of(ns, user, to?)),
            to: to.cloned().or_else(|| self.conversation(ns, room?)?.other_user(user).cloned()),
            mid_key: keys::mid_row_key(user, &self.mid_in_namespace(ns, mid)),
            session,
        })
    }
}
