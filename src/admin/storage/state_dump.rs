//! `/v1/state` dumps a namespace's sessions, rooms and members. `/v1/state/hash` serves the hash of the state, which is
//! equal on all nodes.
//!
//! A small namespace is read in one go. A larger one is read in batches while the response is streamed, so applying
//! commands waits for at most one batch, and at most one room's sessions are in memory. A worker namespace is always
//! streamed, because its sockets come from all nodes.

mod worker_maps;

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
        listing::{ListPage, page_of_names},
    },
};
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Serialize, Serializer};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use self::worker_maps::{LocationsSerializer, SocketLocation, UnreachableSerializer, WorkerMaps};
use crate::admin::{
    common::{
        handler_schemas::{ContentSpec, HandlerResponse},
        request_response::{AdminFailure, AdminReadRequest, AdminReadResponse, STATE_SCAN_BATCH_ROWS},
        streaming_body,
    },
    peers::worker_sockets::Routers,
};

/// A namespace with at most this many users, rooms and memberships is read in one go.
const DUMP_SINGLE_READ_ROWS_MAX: usize = 1000;
const DUMP_READ_PAUSE_MIN: Duration = Duration::from_millis(1);
/// A worker namespace's dump waits this long for a permit instead of failing at once, because even a small dump of
/// such a namespace needs a permit.
const WORKER_DUMP_PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits the number of concurrent large dumps. Each may hold a large room's sessions in memory, 24 bytes per session.
#[expect(clippy::disallowed_methods, reason = "only operators dump the state")]
static STATE_DUMP_PERMITS: Semaphore = Semaphore::const_new(2);

pub struct StateDumpResponse(Response);

impl IntoResponse for StateDumpResponse {
    fn into_response(self) -> Response {
        self.0
    }
}

impl HandlerResponse for StateDumpResponse {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        AdminReadResponse::<NamespaceDump>::content(schemas)
    }
}

/// `GET /v1/state?ns=`
pub async fn dump_state(read: AdminReadRequest) -> Result<StateDumpResponse, AdminFailure> {
    let ns = read.ns()?;
    let workers = Routers::of_namespace(&read.node, &ns).map(|routers| WorkerMaps::new(ns.clone(), routers));
    let small_dump = read.node.store.read_at(|state, applied| {
        if workers.is_some() || !state.is_namespace_small(&ns, DUMP_SINGLE_READ_ROWS_MAX) {
            return None;
        }
        let source = DumpRowSource::Locked { state, batch_size: usize::MAX };
        let reader = NamespaceDumpReader::new(&ns, source, applied);
        Some(Json(read.response_at_index(applied, reader.serializable_dump())).into_response())
    });
    if let Some(response) = small_dump {
        return Ok(StateDumpResponse(response));
    }

    let permit = acquire_dump_permit(workers.is_some()).await?;
    let body = streaming_body::body_from_writer("the state", move |out| {
        let _permit = permit;
        let store = &read.node.store;
        let applied = store.read_at(|_, applied| applied);
        let reader =
            NamespaceDumpReader { workers, ..NamespaceDumpReader::new(&ns, DumpRowSource::Shared(store), applied) };
        serde_json::to_writer(out, &read.response_at_index(applied, reader.serializable_dump()))?;
        tracing::debug!(reads = reader.reads.get(), "the state was sent");
        Ok(())
    });
    Ok(StateDumpResponse(([(CONTENT_TYPE, "application/json")], body).into_response()))
}

async fn acquire_dump_permit(is_worker_namespace: bool) -> Result<SemaphorePermit<'static>, AdminFailure> {
    let permit = if is_worker_namespace {
        timeout(WORKER_DUMP_PERMIT_TIMEOUT, STATE_DUMP_PERMITS.acquire()).await.ok().and_then(Result::ok)
    } else {
        STATE_DUMP_PERMITS.try_acquire().ok()
    };
    permit.ok_or_else(|| {
        AdminFailure::not_executed("this node is sending the whole state to others; retry later, or use another node")
    })
}

/// Socket.IO's two maps and the room members for one namespace. They are read lazily, during serialization.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Maps")]
struct NamespaceDump<'a> {
    /// The rooms of every session, including sessions in no room.
    #[schemars(with = "BTreeMap<Sid, Vec<Room>>")]
    sids: RoomsBySidSerializer<'a>,
    /// The sessions of every room that has a recipient.
    #[schemars(with = "BTreeMap<Room, Vec<Sid>>")]
    rooms: SidsByRoomSerializer<'a>,
    /// The members of every room that has any.
    #[schemars(with = "BTreeMap<Room, Vec<User>>")]
    members: MembersByRoomSerializer<'a>,
    /// The node and worker of every socket. Like `unreachable`, only in a worker namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<BTreeMap<Sid, SocketLocation>>")]
    sockets: Option<LocationsSerializer<'a>>,
    /// Nodes whose sockets are missing from the maps.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<String>>")]
    unreachable: Option<UnreachableSerializer<'a>>,
    // `unreachable` and `until` are known only after the fields above were read, so they must be serialized last.
    /// Log index of the last read, if the state changed during the dump.
    #[serde(skip_serializing_if = "LastReadIndex::is_unchanged")]
    #[schemars(with = "u64")]
    until: LastReadIndex<'a>,
}

struct RoomsBySidSerializer<'a>(&'a NamespaceDumpReader<'a>);
struct SidsByRoomSerializer<'a>(&'a NamespaceDumpReader<'a>);
struct MembersByRoomSerializer<'a>(&'a NamespaceDumpReader<'a>);
struct RoomMembersSerializer<'a>(&'a NamespaceDumpReader<'a>, Room);
struct LastReadIndex<'a>(&'a NamespaceDumpReader<'a>);

impl Serialize for RoomsBySidSerializer<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader) = self;
        if let Some(workers) = &reader.workers {
            return out.collect_map(workers.rooms_by_sid());
        }
        out.collect_map(reader.read_batches(|state, after, limit| state.rooms_of_sids(reader.ns, after, limit)))
    }
}

impl Serialize for SidsByRoomSerializer<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader) = self;
        if let Some(workers) = &reader.workers {
            return out.collect_map(workers.sids_by_room());
        }
        let rooms = reader.rooms().map(|(room, _)| {
            let sids = reader.sids_in_room(&room);
            (room, sids)
        });
        out.collect_map(rooms.filter(|(_, sids)| !sids.is_empty()))
    }
}

impl Serialize for MembersByRoomSerializer<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader) = self;
        let rooms = reader.rooms().filter(|(_, record)| record.members > 0);
        out.collect_map(rooms.map(|(room, _)| (room.clone(), RoomMembersSerializer(reader, room))))
    }
}

impl Serialize for RoomMembersSerializer<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader, room) = self;
        let members = reader
            .read_batches(|state, after, limit| page_of_names(state.members(reader.ns, room, after, limit), limit));
        out.collect_seq(members)
    }
}

impl Serialize for LastReadIndex<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(reader) = self;
        reader.last_index.get().serialize(out)
    }
}

impl LastReadIndex<'_> {
    fn is_unchanged(&self) -> bool {
        let Self(reader) = self;
        reader.last_index.get() == reader.first_index
    }
}

enum DumpRowSource<'a> {
    /// The state, locked for the whole dump.
    Locked { state: &'a State, batch_size: usize },
    /// The store, locked for one batch at a time.
    Shared(&'a Store),
}

struct NamespaceDumpReader<'a> {
    ns: &'a Namespace,
    source: DumpRowSource<'a>,
    /// If set, replaces `source` for every map except `members`.
    workers: Option<WorkerMaps>,
    /// Log index at the first and the last read.
    first_index: u64,
    last_index: Cell<u64>,
    reads: Cell<usize>,
    read_time_since_pause: Cell<Duration>,
}

impl<'a> NamespaceDumpReader<'a> {
    fn new(ns: &'a Namespace, source: DumpRowSource<'a>, first_index: u64) -> Self {
        Self {
            ns,
            source,
            workers: None,
            first_index,
            last_index: Cell::new(first_index),
            reads: Cell::new(0),
            read_time_since_pause: Cell::default(),
        }
    }

    fn serializable_dump(&self) -> NamespaceDump<'_> {
        NamespaceDump {
            sids: RoomsBySidSerializer(self),
            rooms: SidsByRoomSerializer(self),
            members: MembersByRoomSerializer(self),
            sockets: self.workers.as_ref().map(LocationsSerializer),
            unreachable: self.workers.as_ref().map(UnreachableSerializer),
            until: LastReadIndex(self),
        }
    }

    /// Iterates over a list, batch by batch. `read` receives the cursor and how many names it may scan.
    fn read_batches<T, Name>(
        &self,
        read: impl Fn(&State, Option<&Name>, usize) -> ListPage<T, Name>,
    ) -> impl Iterator<Item = T> {
        let read_batch = move |after: Option<&Name>| {
            self.reads.update(|reads| reads + 1);
            match self.source {
                DumpRowSource::Locked { state, batch_size } => read(state, after, batch_size),
                DumpRowSource::Shared(store) => {
                    let begun = Instant::now();
                    let batch = store.read_at(|state, applied| {
                        self.last_index.set(applied);
                        state.kv().without_caching(|| read(state, after, STATE_SCAN_BATCH_ROWS))
                    });
                    self.pause_after_read(begun.elapsed());
                    batch
                }
            }
        };
        let first_batch = read_batch(None);
        let batches =
            successors(Some(first_batch), move |(_, cursor)| cursor.as_ref().map(|after| read_batch(Some(after))));
        batches.flat_map(|(rows, _)| rows)
    }

    /// Sleeps as long as the reads took, so that commands can be applied; otherwise this thread would usually win the
    /// lock again. Short reads share one pause, because a sleep cannot be shorter than the timer resolution.
    fn pause_after_read(&self, elapsed: Duration) {
        let read_time = self.read_time_since_pause.get() + elapsed;
        if read_time >= DUMP_READ_PAUSE_MIN {
            self.read_time_since_pause.set(Duration::ZERO);
            sleep(read_time);
        } else {
            self.read_time_since_pause.set(read_time);
        }
    }

    fn rooms(&self) -> impl Iterator<Item = (Room, RoomRecord)> {
        self.read_batches(|state, after: Option<&(Room, RoomRecord)>, limit| {
            page_of_names(state.rooms_after(self.ns, "", after.map(|(room, _)| room)).take(limit).collect(), limit)
        })
    }

    /// Sessions that receive the room's messages, sorted.
    fn sids_in_room(&self, room: &Room) -> Vec<Sid> {
        let members = self.read_batches(|state, after, limit| state.sids_of_members(self.ns, room, after, limit));
        let entered = self
            .read_batches(|state, after, limit| page_of_names(state.sids_entered(self.ns, room, after, limit), limit));
        let mut sids: Vec<Sid> = members.chain(entered).collect();
        sids.sort_unstable();
        sids.dedup();
        sids
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Hash")]
pub struct StateHashResponse {
    index: u64,
    hash: String,
}

/// `GET /v1/state/hash?index=`: the state hash at an index. If it is unknown, the 404 names the range that is known.
pub async fn get_state_hash(read: AdminReadRequest) -> Result<AdminReadResponse<StateHashResponse>, AdminFailure> {
    let index = read.params.parse_value("index", "a number", |text| text.parse().ok())?;
    let AdminReadResponse { applied, consistency, data: current_hash } = read.read_state(|state| state.hash());
    let (index, hash) = match index {
        Some(index) if index != applied => read.node.store.hash_at(Some(index)).map_err(|(oldest, newest)| {
            AdminFailure::not_found(format!("the hash is known from index {oldest} to index {newest}"))
        })?,
        _ => (applied, current_hash),
    };
    Ok(AdminReadResponse { applied, consistency, data: StateHashResponse { index, hash: format!("{hash:032x}") } })
}

#[cfg(test)]
mod tests;
