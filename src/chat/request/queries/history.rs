//! Builds the acks of `history`.

use moim_raft::{
    command::{Namespace, Position, Room, RoomEntry},
    state::{State, read::EntryKind},
};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::chat::{
    request::EventWorker,
    wire::{payload::EventPayload, refusal::ChatRefusal, server_events},
};

/// The range of a history that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HistoryRange {
    Between { after: Option<Position>, before: Option<Position> },
    One(Position),
    Around(Position),
    Since(Position),
}

impl HistoryRange {
    fn read(payload: &EventPayload) -> Result<Self, ChatRefusal> {
        let (after, before) = (payload.message_id("after")?, payload.message_id("before")?);
        // A cache that is still empty has no id, and sends `null`.
        let since = payload.has_field("since").then(|| payload.message_id("since")).transpose()?;
        let ranges = [
            after.or(before).map(|_| Self::Between { after, before }),
            payload.message_id("id")?.map(Self::One),
            payload.message_id("around")?.map(Self::Around),
            since.map(|since| Self::Since(since.unwrap_or_default())),
        ];
        let mut ranges = ranges.into_iter().flatten();
        match (ranges.next(), ranges.next()) {
            (None, _) => Ok(Self::Between { after, before }),
            (Some(range), None) => Ok(range),
            _ => {
                Err(payload
                    .bad_request("id, around and since cannot be used with each other, or with before and after"))
            }
        }
    }
}

#[derive(Default, Serialize)]
struct HistoryPage {
    /// The room of a direct conversation, which is `null` before its first message.
    #[serde(skip_serializing_if = "Option::is_none")]
    room: Option<Option<Room>>,
    messages: Vec<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    newer: Option<bool>,
    /// True if something after `after` or `since` is not stored any more. Left out if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    trimmed: bool,
}

impl EventWorker {
    pub(in crate::chat::request) async fn query_history(
        &self,
        payload: &EventPayload<'_>,
    ) -> Result<Box<RawValue>, ChatRefusal> {
        let room = self.require_joined_room(payload)?;
        Ok(server_events::ok_ack(&self.history_page(&room, HistoryRange::read(payload)?, payload.page_size()?).await))
    }

    /// The history of the conversation with another user. Both of its users may read it, also after they have left.
    pub(in crate::chat::request) async fn query_direct_history(
        &self,
        payload: &EventPayload<'_>,
    ) -> Result<Box<RawValue>, ChatRefusal> {
        let (to, range, limit) =
            (self.parse_other_user(payload, "to")?, HistoryRange::read(payload)?, payload.page_size()?);
        let (room, now) = self
            .chat
            .store
            .read(|state| (state.conversation_of(&self.seat.ns, &self.seat.user, &to), state.position()));
        let page = match (&room, range) {
            (Some(room), _) => self.history_page(room, range, limit).await,
            (None, HistoryRange::Since(_)) => HistoryPage {
                deleted: Some(Vec::new()),
                next: Some(now.to_string()),
                trimmed: true,
                ..HistoryPage::default()
            },
            (None, _) => HistoryPage::default(),
        };
        Ok(server_events::ok_ack(&HistoryPage { room: Some(room), ..page }))
    }

    async fn history_page(&self, room: &Room, range: HistoryRange, limit: usize) -> HistoryPage {
        let (store, ns) = (&self.chat.store, &self.seat.ns);
        // Another tab may have got the id from a node that is ahead. An id that is still unknown after this read index
        // belongs to another cluster.
        if matches!(range, HistoryRange::Since(since) if since > store.read(State::position)) {
            _ = store.linearizable().await;
        }
        let (messages, page) = store.read(|state| {
            let (entries, page) = read_history_page(state, ns, room, range, limit);
            let with_reactions = |entry| (state.reactions(ns, room, &entry, Some(&self.seat.user)), entry);
            (entries.into_iter().map(with_reactions).collect::<Vec<_>>(), page)
        });
        let messages = messages
            .iter()
            .map(|(reactions, entry)| server_events::message_json_with_reactions(room, entry, reactions))
            .collect();
        HistoryPage { messages, ..page }
    }
}

/// The messages of a page, and its other fields.
fn read_history_page(
    state: &State,
    ns: &Namespace,
    room: &Room,
    range: HistoryRange,
    limit: usize,
) -> (Vec<RoomEntry>, HistoryPage) {
    let between = |after, before| state.history(ns, room, after, before, limit, EntryKind::Message);
    let page = HistoryPage::default();
    match range {
        HistoryRange::Between { after, before } => {
            let (entries, more) = between(after, before);
            let floor = state.room(ns, room).map(|record| record.floor);
            // Clients may have ids of messages that are missing from a restored backup.
            let trimmed = |after| floor.is_some_and(|floor| floor > after) || state.is_skipped_position(after);
            (entries, HistoryPage { more, trimmed: after.is_some_and(trimmed), ..page })
        }
        HistoryRange::One(id) => (state.message(ns, room, id).into_iter().collect(), page),
        HistoryRange::Around(id) => {
            let (mut older, has_older) = between(None, Some(id));
            let (mut rest, has_newer) = between(Some(Position(id.0.saturating_sub(1))), None);
            // One side fills the page if the other is short.
            let taken = older.len().min((limit / 2).max(limit - rest.len()));
            let (more, newer) = (has_older || taken < older.len(), has_newer || limit - taken < rest.len());
            older.drain(..older.len() - taken);
            rest.truncate(limit - taken);
            older.append(&mut rest);
            (older, HistoryPage { more, newer: Some(newer), ..page })
        }
        HistoryRange::Since(since) => {
            let found = state.room_changes_since(ns, room, since, limit);
            let deleted = Some(found.deleted.iter().map(Position::to_string).collect());
            let next = Some(found.next.to_string());
            (found.messages, HistoryPage { deleted, next, more: found.more, trimmed: found.trimmed, ..page })
        }
    }
}
