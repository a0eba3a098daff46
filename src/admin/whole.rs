//! State dump: the maps of a namespace, and the state hash, which is equal on all nodes.
//!
//! A small namespace is read at once. A larger one is read in batches while the response is streamed, so apply waits
//! for one batch at most, and no more than one room's sessions are in memory.

use std::{
    cell::Cell,
    collections::BTreeMap,
    iter::successors,
    thread::sleep,
    time::{Duration, Instant},
};

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use http::header::CONTENT_TYPE;
use moim_raft::{
    Store,
    command::{Namespace, Room, Sid, User},
    state::{
        RoomRecord, State,
        list::{ListPart, part},
    },
};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Serialize, Serializer};
use tokio::sync::Semaphore;

use super::{
    answer::{AdminFailure, Answer, PART, ReadRequest},
    typed::{Content, Gives},
    written,
};

/// Largest number of users, rooms and memberships of a namespace that is read at once.
const SMALL: usize = 1000;
/// Shortest pause between two reads.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Limits the number of concurrent large dumps. Each may hold a large room's sessions in memory, 24 bytes per session.
static READERS: Semaphore = Semaphore::const_new(2);

/// Response with the maps of a namespace as JSON.
pub struct Whole(Response);

impl IntoResponse for Whole {
    fn into_response(self) -> Response {
        self.0
    }
}

impl Gives for Whole {
    fn content(schemas: &mut SchemaGenerator) -> Content {
        Answer::<Maps>::content(schemas)
    }
}

/// `GET /v1/state?ns=`
pub async fn state(read: ReadRequest) -> Result<Whole, AdminFailure> {
    let ns = read.ns()?;
    let at_once = read.node.store.read_at(|state, applied| {
        let reader = MapReader::new(&ns, RowSource::Held(state, usize::MAX), applied);
        state.is_small(&ns, SMALL).then(|| Json(read.at(applied, reader.maps())).into_response())
    });
    if let Some(answer) = at_once {
        return Ok(Whole(answer));
    }
    let permit = READERS.try_acquire().map_err(|_| {
        AdminFailure::unavailable("this node is sending the whole state to others; retry later, or use another node")
    })?;
    let body = written::body("the state", move |out| {
        let _permit = permit;
        let store = &read.node.store;
        let applied = store.read_at(|_, applied| applied);
        let reader = MapReader::new(&ns, RowSource::Shared(store), applied);
        serde_json::to_writer(out, &read.at(applied, reader.maps()))?;
        tracing::debug!(reads = reader.reads.get(), "the state was sent");
        Ok(())
    });
    Ok(Whole(([(CONTENT_TYPE, "application/json")], body).into_response()))
}

/// Socket.IO's two maps and the members of rooms, for one namespace. They are read while they are serialized.
#[derive(Serialize, JsonSchema)]
struct Maps<'a> {
    /// Rooms of every session, also of sessions in no room.
    #[schemars(with = "BTreeMap<Sid, Vec<Room>>")]
    sids: RoomsOfSids<'a>,
    /// Sessions of every room that has a receiver.
    #[schemars(with = "BTreeMap<Room, Vec<Sid>>")]
    rooms: SidsOfRooms<'a>,
    /// Members of every room that has one.
    #[schemars(with = "BTreeMap<Room, Vec<User>>")]
    members: RoomMembers<'a>,
    /// Index of the log up to which the maps were read, if the state changed meanwhile.
    #[serde(skip_serializing_if = "Until::is_the_first")]
    #[schemars(with = "u64")]
    until: Until<'a>,
}

struct RoomsOfSids<'a>(&'a MapReader<'a>);
struct SidsOfRooms<'a>(&'a MapReader<'a>);
struct RoomMembers<'a>(&'a MapReader<'a>);
struct MembersOf<'a>(&'a MapReader<'a>, Room);
struct Until<'a>(&'a MapReader<'a>);

impl Serialize for RoomsOfSids<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader) = self;
        out.collect_map(reader.parts(|state, after, look| state.rooms_of_sids(reader.ns, after, look)))
    }
}

impl Serialize for SidsOfRooms<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let rooms = self.0.rooms().map(|(room, _)| (self.0.sids_in(&room), room));
        out.collect_map(rooms.filter(|(sids, _)| !sids.is_empty()).map(|(sids, room)| (room, sids)))
    }
}

impl Serialize for RoomMembers<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let rooms = self.0.rooms().filter(|(_, record)| record.members > 0);
        out.collect_map(rooms.map(|(room, _)| (room.clone(), MembersOf(self.0, room))))
    }
}

impl Serialize for MembersOf<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader, room) = self;
        out.collect_seq(reader.parts(|state, after, look| part(state.members(reader.ns, room, after, look), look)))
    }
}

impl Serialize for Until<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.0.last.get().serialize(out)
    }
}

impl Until<'_> {
    fn is_the_first(&self) -> bool {
        self.0.last.get() == self.0.first
    }
}

/// Source of the rows that a [`MapReader`] reads.
enum RowSource<'a> {
    /// The state, locked for the whole dump, and the batch size.
    Held(&'a State, usize),
    /// The store, read in batches of [`SCAN_BATCH`] names. Apply continues between them, and has the state for half of
    /// the time.
    Shared(&'a Store),
}

/// Reads the maps of a namespace.
struct MapReader<'a> {
    ns: &'a Namespace,
    source: RowSource<'a>,
    /// Index of the log at the first and at the last read.
    first: u64,
    last: Cell<u64>,
    reads: Cell<usize>,
    /// Time of the reads since the last pause.
    read_for: Cell<Duration>,
}

impl<'a> MapReader<'a> {
    fn new(ns: &'a Namespace, source: RowSource<'a>, first: u64) -> Self {
        Self { ns, source, first, last: Cell::new(first), reads: Cell::new(0), read_for: Cell::default() }
    }

    fn maps(&self) -> Maps<'_> {
        Maps { sids: RoomsOfSids(self), rooms: SidsOfRooms(self), members: RoomMembers(self), until: Until(self) }
    }

    /// Reads one batch after another. `read` gets the name to continue after, and how many names it may scan.
    fn parts<T, Name>(
        &self,
        read: impl Fn(&State, Option<&Name>, usize) -> ListPart<T, Name>,
    ) -> impl Iterator<Item = T> {
        let next = move |after: Option<&Name>| {
            self.reads.update(|reads| reads + 1);
            match self.source {
                RowSource::Held(state, look) => read(state, after, look),
                RowSource::Shared(store) => {
                    let begun = Instant::now();
                    let found = store.read_at(|state, applied| {
                        self.last.set(applied);
                        state.kv().in_passing(|| read(state, after, PART))
                    });
                    // The pause lets apply lock the state. Otherwise this thread would usually lock it again first.
                    // Short reads share one pause, because the system cannot sleep for less than its timer resolution.
                    let read_for = self.read_for.get() + begun.elapsed();
                    let is_due = read_for >= PAUSE_MIN;
                    self.read_for.set(if is_due { Duration::ZERO } else { read_for });
                    if is_due {
                        sleep(read_for);
                    }
                    found
                }
            }
        };
        let parts = successors(Some(next(None)), move |(_, after)| after.as_ref().map(|after| next(Some(after))));
        parts.flat_map(|(found, _)| found)
    }

    fn rooms(&self) -> impl Iterator<Item = (Room, RoomRecord)> {
        self.parts(|state, after: Option<&(Room, RoomRecord)>, look| {
            part(state.rooms_after(self.ns, "", after.map(|(room, _)| room)).take(look).collect(), look)
        })
    }

    /// Sessions that receive the room's messages, sorted.
    fn sids_in(&self, room: &Room) -> Vec<Sid> {
        let members = self.parts(|state, after, look| state.sids_of_members(self.ns, room, after, look));
        let entered = self.parts(|state, after, look| part(state.sids_entered(self.ns, room, after, look), look));
        let mut sids: Vec<Sid> = members.chain(entered).collect();
        sids.sort_unstable();
        sids.dedup();
        sids
    }
}

#[derive(Serialize, JsonSchema)]
pub struct Hash {
    index: u64,
    hash: String,
}

/// `GET /v1/state/hash?index=`: the state hash at an index. If it is not known, the 404 says for which indexes it is.
pub async fn hash(read: ReadRequest) -> Result<Answer<Hash>, AdminFailure> {
    let index = read.params.parsed("index", "a number", |text| text.parse().ok())?;
    let Answer { applied, consistency, data } = read.state(|state| state.hash());
    let (index, hash) = match index {
        Some(index) if index != applied => read.node.store.hash_at(Some(index)).map_err(|(oldest, newest)| {
            AdminFailure::not_found(format!("the hash is known from index {oldest} to index {newest}"))
        })?,
        _ => (applied, data),
    };
    Ok(Answer { applied, consistency, data: Hash { index, hash: format!("{hash:032x}") } })
}

#[cfg(test)]
mod tests;
