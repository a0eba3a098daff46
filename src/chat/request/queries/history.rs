//! Builds the acks of `history`.

use moim_raft::{
    access::Action,
    command::{Namespace, Position, Reactions, Room, RoomEntry},
    state::{PageStart, State, read::EntryKind},
};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::yield_now;

use super::{Query, QueryResult};
use crate::{
    chat::{
        budget::YIELD_INTERVAL_BYTES,
        request::EventWorker,
        wire::{
            payload::EventPayload,
            refusal::{ChatRefusal, FORBIDDEN_IN_ROOM},
            server_events,
        },
    },
    session::seat::Seat,
};

/// Size at which a page ends, even if it has fewer messages than were requested.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Largest page whose size is not checked. The default `limits.text` keeps it within [`PAGE_BYTES_MAX`].
const UNCHECKED_PAGE_SIZE_MAX: usize = 128;

/// The range of a history that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HistoryRange {
    Between { after: Option<Position>, before: Option<Position> },
    One(Position),
    Around(Position),
    Since(Position),
}

impl HistoryRange {
    /// The number of messages to read: `limit`, or fewer if they are large.
    fn page_size(self, state: &State, ns: &Namespace, room: &Room, limit: usize) -> usize {
        const END: Position = Position(u64::MAX);
        let starts: &[PageStart] = match self {
            _ if limit <= UNCHECKED_PAGE_SIZE_MAX => &[],
            Self::One(_) => &[],
            Self::Between { after: Some(after), .. } => &[PageStart::After(after)],
            Self::Between { after: None, before } => &[PageStart::Before(before.unwrap_or(END))],
            Self::Around(id) => &[PageStart::Before(id), PageStart::After(id)],
            // The page has the newest messages if some changes are no longer kept.
            Self::Since(since) => &[PageStart::After(since), PageStart::ChangedAfter(since), PageStart::Before(END)],
        };
        starts.iter().fold(limit, |limit, start| state.page_size_within((ns, room), *start, limit, PAGE_BYTES_MAX))
    }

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
    /// Id up to which the room has dropped its messages. Only the response to `since` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<String>,
    more: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    newer: Option<bool>,
    /// True if something after `after` or `since` is not stored any more. Left out if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    trimmed: bool,
    /// Position of the log at which the page was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<String>,
}

impl Query<'_> {
    pub(super) async fn history(&mut self) -> QueryResult {
        let (seat, (range, limit)) = (&self.worker.seat, self.history_request().await?);
        let page = self.read_room(|state, room| Ok(UnencodedPage::read(state, seat, room, range, limit)))?;
        Ok(self.history_ack(page.encode().await))
    }

    /// The history of the conversation with another user. The client needs the right to read it, but need not be in it.
    pub(super) async fn direct_history(&mut self) -> QueryResult {
        let worker @ EventWorker { seat, .. } = self.worker;
        let to = worker.parse_other_user(self.payload, "to")?;
        let (range, limit) = self.history_request().await?;
        let (found, position) = self.read(|state| {
            let read = |room: Room| match worker.access_facts_in(state, &room)?.has_right(Action::Read) {
                true => Ok(UnencodedPage::read(state, seat, &room, range, limit)),
                false => Err(FORBIDDEN_IN_ROOM),
            };
            (state.conversation_of(&seat.ns, &seat.user, &to).map(read), Some(state.position().to_string()))
        });
        let empty = HistoryPage { room: Some(None), position: position.clone(), ..HistoryPage::default() };
        Ok(self.history_ack(match (found.transpose()?, range) {
            (Some(page), _) => HistoryPage { room: Some(Some(page.room.clone())), ..page.encode().await },
            (None, HistoryRange::Since(_)) => {
                HistoryPage { deleted: Some(Vec::new()), next: position, trimmed: true, ..empty }
            }
            (None, _) => empty,
        }))
    }

    /// The range and the size of the requested page, when this node can read it.
    async fn history_request(&self) -> Result<(HistoryRange, usize), ChatRefusal> {
        let (store, range) = (&self.worker.chat.store, HistoryRange::read(self.payload)?);
        // Another tab may have got the id from a node that is ahead. An id that is still unknown after this read index
        // belongs to another cluster.
        if matches!(range, HistoryRange::Since(since) if since > store.read(State::position)) {
            _ = store.linearizable().await;
        }
        Ok((range, self.payload.page_size()?))
    }

    /// The position is sent only on request, because strict decoders refuse a field that they do not know.
    fn history_ack(&self, page: HistoryPage) -> Box<RawValue> {
        let position = page.position.filter(|_| self.payload.is_field_true("position"));
        server_events::ok_ack(&HistoryPage { position, ..page })
    }
}

/// A page as it is read. Its messages are encoded afterwards, because apply waits during a read.
struct UnencodedPage {
    room: Room,
    messages: Vec<(Reactions, RoomEntry)>,
    page: HistoryPage,
}

impl UnencodedPage {
    fn read(state: &State, Seat { ns, user, .. }: &Seat, room: &Room, range: HistoryRange, limit: usize) -> Self {
        let limit = range.page_size(state, ns, room, limit);
        let (entries, page) = read_history_page(state, ns, room, range, limit);
        let messages =
            entries.into_iter().map(|entry| (state.reactions(ns, room, &entry, Some(user)), entry)).collect();
        Self { room: room.clone(), messages, page }
    }

    /// Encodes the messages, and yields to other clients in between.
    async fn encode(mut self) -> HistoryPage {
        let mut unyielded = 0;
        for (reactions, entry) in self.messages {
            let message = server_events::message_json_with_reactions(&self.room, &entry, &reactions);
            unyielded += message.get().len() as u64;
            self.page.messages.push(message);
            if unyielded >= YIELD_INTERVAL_BYTES {
                unyielded = 0;
                yield_now().await;
            }
        }
        self.page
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
    let page = HistoryPage { position: Some(state.position().to_string()), ..HistoryPage::default() };
    match range {
        HistoryRange::Between { after, before } => {
            let (entries, more) = between(after, before);
            let floor = state.room(ns, room).map(|record| record.floor);
            // Clients may have ids of messages that are missing from a restored backup.
            let trimmed =
                |after| floor.is_some_and(|floor| floor > after) || state.is_cursor_of_lost_history(ns, room, after);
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
            let floor = state.room(ns, room).map(|record| record.floor).filter(|floor| *floor > Position(0));
            let expired = floor.as_ref().map(Position::to_string);
            (found.messages, HistoryPage { deleted, next, expired, more: found.more, trimmed: found.trimmed, ..page })
        }
    }
}
