//! Orders the WebSockets to resume after an upgrade in place: in batches, with waiting clients ahead of idle ones.
//!
//! A client is *waiting* if it has sent something, or if one of its rooms has had an event since the pause. Most
//! clients are idle, and do not notice when they are resumed. The order only affects latency, since every client gets
//! its whole replay.

use std::collections::HashSet;

use moim_raft::{
    Store,
    command::{ClusterEventKind, Namespace, Position, Room, Sid},
    events::{EventCursor, EventScope},
};

use super::{
    inherited_streams::{InheritedStream, are_readable},
    successor_record::WebSocketUpgradeRecord,
};
use crate::client::accept::inherited_connections::ConnectionSlots;

/// Idle clients are spread over at most this many batches. A client that starts waiting is delayed by one batch.
const IDLE_BATCHES_MAX: usize = 16;
/// Minimum number of idle clients in a batch, because each batch costs a commit.
const IDLE_BATCH_CLIENTS_MIN: usize = 256;
const EVENTS_PER_BATCH_MAX: usize = 10_000;
/// Events in larger rooms do not affect the order: listing their sessions would delay more clients than it helps.
const PRIORITY_ROOM_SIZE_MAX: u64 = 1000;

/// An inherited WebSocket that is not served yet.
pub(super) struct PausedWebSocket {
    pub socket: InheritedStream,
    pub record: WebSocketUpgradeRecord,
    pub slots: ConnectionSlots,
}

pub(super) struct ResumeQueue {
    paused: Vec<PausedWebSocket>,
    idle_per_batch: usize,
    is_first_batch: bool,
}

impl ResumeQueue {
    pub fn new(paused: Vec<PausedWebSocket>) -> Self {
        let idle_per_batch = paused.len().div_ceil(IDLE_BATCHES_MAX).max(IDLE_BATCH_CLIENTS_MIN);
        Self { paused, idle_per_batch, is_first_batch: true }
    }

    pub fn is_empty(&self) -> bool {
        self.paused.is_empty()
    }

    /// Takes all clients that have input or output, followed by some idle ones.
    pub fn next_batch(&mut self, has_output: impl Fn(&WebSocketUpgradeRecord) -> bool) -> Vec<PausedWebSocket> {
        // There is one flag for each client, in the order in which `extract_if` visits them.
        let mut readable = are_readable(self.paused.iter().map(|client| &client.socket)).into_iter();
        let is_waiting = |client: &mut PausedWebSocket| {
            readable.next() == Some(true) || !client.record.unread.is_empty() || has_output(&client.record)
        };
        let mut batch: Vec<_> = self.paused.extract_if(.., is_waiting).collect();
        let left_for_later = self.paused.len().saturating_sub(self.idle_per_batch);
        // Idle clients would delay the first batch, whose clients have already waited through the whole pause.
        let is_last_batch = left_for_later == 0;
        if !self.is_first_batch || is_last_batch {
            batch.extend(self.paused.drain(left_for_later..));
        }
        self.is_first_batch = false;
        batch
    }
}

/// Follows the cluster's events since the pause, to find the sessions that have output.
pub(super) struct ActiveRooms {
    cursor: EventCursor,
    seen: HashSet<(Namespace, Room)>,
}

impl ActiveRooms {
    pub fn after(played: Position) -> Self {
        Self { cursor: EventCursor::after(played), seen: HashSet::new() }
    }

    /// Returns the sessions in rooms that had their first event since the last call.
    pub fn take_new_receivers(&mut self, store: &Store) -> HashSet<Sid> {
        let batch = store.events().read(EventScope::All, &mut self.cursor, EVENTS_PER_BATCH_MAX).unwrap_or_default();
        let mut receivers = HashSet::new();
        for (ns, room) in batch.events.iter().filter_map(|event| notified_room(&event.kind)) {
            let is_first_event = self.seen.insert((ns.clone(), room.clone()));
            if !is_first_event {
                continue;
            }
            store.read(|state| {
                if state.room(ns, room).is_some_and(|room| room.members + room.entered <= PRIORITY_ROOM_SIZE_MAX) {
                    receivers.extend(state.sids_in_room(ns, room));
                }
            });
        }
        receivers
    }
}

fn notified_room(event: &ClusterEventKind) -> Option<(&Namespace, &Room)> {
    match event {
        ClusterEventKind::Entry { ns, room, .. } | ClusterEventKind::Changed { ns, room, .. } => Some((ns, room)),
        ClusterEventKind::ByOperator(event) => notified_room(event),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::unix::net::UnixStream};

    use serde_json::json;

    use super::*;
    use crate::client::accept::inherited_connections::InheritedConnections;

    /// A client whose record holds its number in place of a descriptor.
    fn paused_client(number: usize, socket: &UnixStream) -> PausedWebSocket {
        let record = json!({
            "fd": number, "peer": "127.0.0.1:1", "client": "127.0.0.1:1", "unread": [], "uri": "/", "headers": [], "seats": [],
        });
        let (connections, _) = InheritedConnections::new(Default::default());
        let slots = connections.reserve([127, 0, 0, 1].into()).unwrap();
        PausedWebSocket {
            slots,
            socket: InheritedStream::Socket(socket.try_clone().unwrap().into()),
            record: serde_json::from_value(record).unwrap(),
        }
    }

    #[test]
    fn waiting_clients_go_ahead_of_idle_ones() {
        crate::limits::file_descriptors::raise_file_limit_quietly();
        let (idle, _idle_peer) = UnixStream::pair().unwrap();
        let (active, mut active_peer) = UnixStream::pair().unwrap();
        let socket_of = |number| if number == 3 { &active } else { &idle };
        let mut clients: Vec<_> = (0..IDLE_BATCH_CLIENTS_MIN + 5).map(|n| paused_client(n, socket_of(n))).collect();
        clients[1].record.unread = vec![0x81];
        let mut queue = ResumeQueue::new(clients);
        let mut next_batch =
            || Vec::from_iter(queue.next_batch(|record| record.fd == 2).iter().map(|client| client.record.fd));

        assert_eq!(next_batch(), [1, 2], "1 has unread input, and 2 has output");
        active_peer.write_all(b"x").unwrap();
        let second = next_batch();
        assert_eq!(second[0], 3, "3 has sent something since, and goes first");
        assert_eq!(second.len(), 1 + IDLE_BATCH_CLIENTS_MIN, "idle clients from the end of the queue follow");
        assert_eq!(next_batch(), [0, 4], "the remaining idle clients");
        assert!(queue.is_empty());
    }
}
