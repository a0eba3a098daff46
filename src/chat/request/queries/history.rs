//! Answers `history`: reads a page of messages from a room or a direct conversation.

use moim_raft::{
    access::Action,
    command::{Namespace, Position, Reactions, Room, RoomEntry, User},
    state::{PageStart, State, read::EntryKind},
};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::task::yield_now;

use super::{Query, QueryResult};
use crate::{
    chat::{
        budget::YIELD_INTERVAL_BYTES,
        wire::{
            payload::EventPayload,
            refusal::{ChatRefusal, FORBIDDEN_IN_ROOM},
            server_events,
        },
    },
    session::seat::Seat,
};

/// A page ends at this size, even if it has fewer messages than requested.
const PAGE_BYTES_MAX: usize = 8 << 20;
/// Pages of up to this many messages skip the size check. The default `limits.text` keeps them within
/// [`PAGE_BYTES_MAX`].
const UNCHECKED_PAGE_SIZE_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HistoryRange {
    Between {
        after: Option<Position>,
        before: Option<Position>,
    },
    One(Position),
    Around(Position),
    /// Messages and changes, for updating a cache.
    Since(Position),
}

impl HistoryRange {
    /// Moves the start of a forward scan up to `floor`.
    fn above(self, floor: Position) -> Self {
        match self {
            Self::Between { after, before } => Self::Between { after: after.map(|after| after.max(floor)), before },
            Self::One(id) => Self::One(id),
            Self::Around(id) => Self::Around(id.max(floor)),
            Self::Since(since) => Self::Since(since.max(floor)),
        }
    }

    /// Lowers `limit` if that many messages would exceed [`PAGE_BYTES_MAX`].
    fn page_size(self, state: &State, ns: &Namespace, room: &Room, limit: usize) -> usize {
        const END: Position = Position(u64::MAX);
        if limit <= UNCHECKED_PAGE_SIZE_MAX {
            return limit;
        }
        // The page must fit whichever of these scans its messages come from.
        let possible_scans: &[PageStart] = match self {
            Self::One(_) => &[],
            Self::Between { after: Some(after), .. } => &[PageStart::After(after)],
            Self::Between { after: None, before } => &[PageStart::Before(before.unwrap_or(END))],
            Self::Around(id) => &[PageStart::Before(id), PageStart::After(id)],
            // If some changes are no longer stored, the page falls back to the newest messages.
            Self::Since(since) => &[PageStart::After(since), PageStart::ChangedAfter(since), PageStart::Before(END)],
        };
        let shrink_to_fit =
            |limit: usize, start: &PageStart| state.page_size_within((ns, room), *start, limit, PAGE_BYTES_MAX);
        possible_scans.iter().fold(limit, shrink_to_fit)
    }

    fn parse(payload: &EventPayload) -> Result<Self, ChatRefusal> {
        let after = payload.message_id("after")?;
        let before = payload.message_id("before")?;
        // `since: null` comes from a client with an empty cache, and means "since the beginning".
        let since =
            if payload.has_field("since") { Some(payload.message_id("since")?.unwrap_or(Position(0))) } else { None };
        let id = payload.message_id("id")?;
        let around = payload.message_id("around")?;
        let has_bounds = after.is_some() || before.is_some();

        match (id, around, since) {
            (None, None, None) => Ok(Self::Between { after, before }),
            (Some(id), None, None) if !has_bounds => Ok(Self::One(id)),
            (None, Some(around), None) if !has_bounds => Ok(Self::Around(around)),
            (None, None, Some(since)) if !has_bounds => Ok(Self::Since(since)),
            _ => {
                let reason = "id, around and since cannot be used with each other, or with before and after";
                Err(payload.bad_request(reason))
            }
        }
    }
}

#[derive(Clone, Copy)]
struct HistoryRequest {
    range: HistoryRange,
    limit: usize,
}

#[derive(Default, Serialize)]
struct HistoryPage {
    /// Omitted except for a direct conversation, where it is `null` until the first message creates the room.
    #[serde(skip_serializing_if = "Option::is_none")]
    room: Option<Option<Room>>,
    messages: Vec<Box<RawValue>>,
    /// For `since`: the ids of the messages that have been deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<Vec<String>>,
    /// For `since`: the value of `since` for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// For `since`: the room has dropped all messages up to this id.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<String>,
    more: bool,
    /// For `around`: like `more`, but on the newer side.
    #[serde(skip_serializing_if = "Option::is_none")]
    newer: Option<bool>,
    /// True if something after `after` or `since` is no longer stored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    trimmed: bool,
    /// The log position when the page was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<String>,
}

impl HistoryPage {
    /// The page of a direct conversation that has no room yet.
    fn without_conversation(range: HistoryRange, position: Position) -> Self {
        let mut page = Self { room: Some(None), position: Some(position.to_string()), ..Self::default() };
        if matches!(range, HistoryRange::Since(_)) {
            page.deleted = Some(Vec::new());
            page.next = Some(position.to_string());
            page.trimmed = true;
        }
        page
    }
}

impl Query<'_> {
    pub(super) async fn history(&mut self) -> QueryResult {
        let seat = &self.worker.seat;
        let request = self.parse_history_request()?;
        let page = self.read_room(|state, room| Ok(UnencodedPage::read(state, seat, room, request)))?;
        Ok(self.history_ack(page.encode().await))
    }

    /// The history of the conversation with another user. The client needs read access, but need not have joined it.
    pub(super) async fn direct_history(&mut self) -> QueryResult {
        let worker = self.worker;
        let seat = &worker.seat;
        let to = worker.parse_other_user(self.payload, "to")?;
        let request = self.parse_history_request()?;
        let lookup = self.read(|state| {
            let Some(room) = state.conversation_of(&seat.ns, &seat.user, &to) else {
                return Ok(ConversationLookup::Missing { position: state.position() });
            };
            if !worker.access_facts_in(state, &room)?.has_right(Action::Read) {
                return Err(FORBIDDEN_IN_ROOM);
            }
            Ok(ConversationLookup::Found(UnencodedPage::read(state, seat, &room, request)))
        })?;
        let page = match lookup {
            ConversationLookup::Found(page) => {
                HistoryPage { room: Some(Some(page.room.clone())), ..page.encode().await }
            }
            ConversationLookup::Missing { position } => HistoryPage::without_conversation(request.range, position),
        };
        Ok(self.history_ack(page))
    }

    /// Catches up with `since`, which another tab may have received from a node that is ahead of this one. If it is
    /// still ahead afterwards, it comes from another cluster.
    pub(super) async fn prepare_history(&self) {
        let store = &self.worker.chat.store;
        if let Ok(HistoryRange::Since(since)) = HistoryRange::parse(self.payload)
            && since > store.read(State::position)
        {
            _ = store.linearizable().await;
        }
    }

    fn parse_history_request(&self) -> Result<HistoryRequest, ChatRefusal> {
        Ok(HistoryRequest { range: HistoryRange::parse(self.payload)?, limit: self.payload.page_size()? })
    }

    /// The position is sent only on request, because strict decoders reject unknown fields.
    fn history_ack(&self, mut page: HistoryPage) -> Box<RawValue> {
        if !self.payload.is_field_true("position") {
            page.position = None;
        }
        server_events::ok_ack(&page)
    }
}

enum ConversationLookup {
    Found(UnencodedPage),
    Missing { position: Position },
}

/// Messages are encoded only after the read has ended, because no command can be applied during a read.
struct UnencodedPage {
    room: Room,
    messages: Vec<(Reactions, RoomEntry)>,
    without_messages: HistoryPage,
}

impl UnencodedPage {
    fn read(state: &State, seat: &Seat, room: &Room, request: HistoryRequest) -> Self {
        let floor = seat.history_floor(state, room);
        let limit = request.range.above(floor).page_size(state, &seat.ns, room, request.limit);
        let reader = PageReader { state, ns: &seat.ns, room, user: &seat.user, limit, floor };
        match request.range {
            HistoryRange::Between { after, before } => reader.between(after, before),
            HistoryRange::One(id) => reader.one(id),
            HistoryRange::Around(id) => reader.around(id),
            HistoryRange::Since(since) => reader.since(since),
        }
    }

    async fn encode(self) -> HistoryPage {
        let mut page = self.without_messages;
        let mut bytes_since_yield = 0;
        for (reactions, entry) in self.messages {
            let message = server_events::message_json_with_reactions(&self.room, &entry, &reactions);
            bytes_since_yield += message.get().len() as u64;
            page.messages.push(message);
            if bytes_since_yield >= YIELD_INTERVAL_BYTES {
                bytes_since_yield = 0;
                yield_now().await;
            }
        }
        page
    }
}

struct PageReader<'a> {
    state: &'a State,
    ns: &'a Namespace,
    room: &'a Room,
    user: &'a User,
    limit: usize,
    /// The messages up to this position are hidden from the user, who sees them as expired.
    floor: Position,
}

impl PageReader<'_> {
    fn between(&self, after: Option<Position>, before: Option<Position>) -> UnencodedPage {
        let (entries, more) = self.scan(after, before);
        let trimmed = after.is_some_and(|after| self.is_trimmed_after(after));
        self.finish(entries, HistoryPage { more, trimmed, ..HistoryPage::default() })
    }

    fn one(&self, id: Position) -> UnencodedPage {
        self.finish(self.state.message(self.ns, self.room, id), HistoryPage::default())
    }

    fn around(&self, id: Position) -> UnencodedPage {
        let (older, has_more_older) = self.scan(None, Some(id));
        // The newer side begins with the message itself.
        let just_before_id = Position(id.0.saturating_sub(1));
        let (newer, has_more_newer) = self.scan(Some(just_before_id), None);
        // Each side gets half of the page, or more if the other is short.
        let older_limit = (self.limit / 2).max(self.limit - newer.len());
        let older_count = older.len().min(older_limit);
        let newer_limit = self.limit - older_count;
        let older_excess = older.len() - older_count;
        let page = HistoryPage {
            more: has_more_older || older_excess > 0,
            newer: Some(has_more_newer || newer.len() > newer_limit),
            ..HistoryPage::default()
        };
        let entries = older.into_iter().skip(older_excess).chain(newer.into_iter().take(newer_limit));
        self.finish(entries, page)
    }

    fn since(&self, since: Position) -> UnencodedPage {
        let mut changes = self.state.room_changes_since(self.ns, self.room, since.max(self.floor), self.limit);
        changes.deleted.retain(|id| *id > self.floor);
        let newest_dropped = self.newest_dropped_id();
        let page = HistoryPage {
            deleted: Some(changes.deleted.iter().map(Position::to_string).collect()),
            next: Some(changes.next.to_string()),
            expired: (newest_dropped > Position(0)).then(|| newest_dropped.to_string()),
            more: changes.more,
            trimmed: changes.trimmed,
            ..HistoryPage::default()
        };
        self.finish(changes.messages, page)
    }

    /// The messages between two ids, oldest first, and whether there are more than `limit`.
    fn scan(&self, after: Option<Position>, before: Option<Position>) -> (Vec<RoomEntry>, bool) {
        let read =
            |after, before, limit| self.state.history(self.ns, self.room, after, before, limit, EntryKind::Message);
        let (mut entries, more) = read(after.map(|after| after.max(self.floor)), before, self.limit);
        if after.is_some() || self.floor == Position(0) {
            return (entries, more);
        }
        entries.retain(|entry| entry.position > self.floor);
        let has_older = |oldest: &RoomEntry| !read(Some(self.floor), Some(oldest.position), 1).0.is_empty();
        let more = entries.first().is_some_and(has_older);
        (entries, more)
    }

    /// Returns `Position(0)` if the room has dropped or hidden no message.
    fn newest_dropped_id(&self) -> Position {
        self.state.room(self.ns, self.room).map_or(Position(0), |record| record.floor).max(self.floor)
    }

    fn is_trimmed_after(&self, id: Position) -> bool {
        // Clients may have ids of messages that are missing from a restored backup.
        self.newest_dropped_id() > id || self.state.is_cursor_of_lost_history(self.ns, self.room, id)
    }

    /// Adds what every page contains: the log position, and the reactions to each message.
    fn finish(&self, entries: impl IntoIterator<Item = RoomEntry>, mut page: HistoryPage) -> UnencodedPage {
        page.position = Some(self.state.position().to_string());
        let with_reactions = |entry| (self.state.reactions(self.ns, self.room, &entry, Some(self.user)), entry);
        let messages = entries.into_iter().filter(|entry| entry.position > self.floor).map(with_reactions).collect();
        UnencodedPage { room: self.room.clone(), messages, without_messages: page }
    }
}
