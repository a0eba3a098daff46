//! Sends a handler's broadcast to all nodes: through the log, which stores it for clients that recover, or as a
//! one-way notice if it is volatile or too large.
//!
//! A broadcast that cannot reach the other nodes is not delivered locally either. The reason is logged, because
//! handlers usually drop the error.

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use moim_raft::{
    Store,
    command::{self, Broadcast, Command, Namespace},
    level,
    propose::TEXT_BYTES_MAX,
    state::State,
};
use socketioxide::BroadcastError;
use socketioxide_core::{
    adapter::{BroadcastFlags, BroadcastOptions, errors::AdapterError},
    packet::Packet,
};

use crate::{
    limits::log_throttle::LogThrottle,
    peer,
    peer::{PeerEvent, PeerNotice, PeerSendError, SocketSelection},
    socketio::{PeerAdapter, TargetNodes},
    workarounds::recovery_offset,
};

impl PeerAdapter {
    pub(super) async fn broadcast_to_cluster(
        &self,
        packet: Packet,
        opts: BroadcastOptions,
    ) -> Result<(), BroadcastError> {
        let Some(store) = self.hub.store() else { return self.broadcast_local(packet, opts) };
        // A broadcast that names a chat room by mistake is still sent. The error is reported afterwards.
        let mistargeted_room = self.find_mistargeted_chat_room(store, &opts);
        let is_delivered = match self.broadcast_to_store(store, &packet, &opts) {
            Some(broadcast) => self.store_broadcast(store, broadcast).await?,
            None => false,
        };
        if !is_delivered {
            self.send_to_peers(store, &packet, &opts)
                .map_err(|PeerSendError(why)| self.report_broadcast_failure(&why))?;
            self.broadcast_local(packet, opts)?;
        }
        let Some(room) = mistargeted_room else { return Ok(()) };
        Err(self.report_broadcast_failure(&format!(
            "{room:?} is a chat room, and no handler has put a socket into a room of that name. \
             Namespace::send_to_room reaches its members"
        )))
    }

    /// Writes a broadcast to the log. Every node delivers it when it plays the command, including this one. Returns false
    /// if it is too large, and only a placeholder was stored.
    async fn store_broadcast(&self, store: &Store, mut broadcast: Broadcast) -> Result<bool, BroadcastError> {
        let fits = broadcast.bytes() <= TEXT_BYTES_MAX;
        if !fits && store.cluster_supports(level::STORED_EMITS) {
            broadcast.json.clear();
            broadcast.attachments.clear();
        }
        let Some(ns) = Namespace::new(self.local.path().as_str()) else { return Ok(false) };
        let command = Command::Broadcast { ns, broadcast: Box::new(broadcast), keep_ms: self.hub.retention_ms() };
        let applied = store.propose_and_wait(command).await.map_err(|why| self.report_broadcast_failure(why.why()))?;
        self.hub.record_broadcast(applied.position);
        Ok(fits)
    }

    /// The broadcast as the log stores it, or `None` if it should not be stored.
    fn broadcast_to_store(&self, store: &Store, packet: &Packet, opts: &BroadcastOptions) -> Option<Broadcast> {
        let is_transient = opts.has_flag(BroadcastFlags::Volatile) || opts.has_flag(BroadcastFlags::Local);
        // Older nodes append the offset to every stored broadcast.
        let needed_level = if self.has_offset_argument { level::STORED_BROADCASTS } else { level::STORED_EMITS };
        if is_transient || !store.cluster_supports(needed_level) {
            return None;
        }

        // A stored broadcast selects only by rooms, so a socket is addressed by the room named after its public sid.
        let SocketSelection { mut rooms, mut except, all: selects_all, one: single_sid } =
            self.selection_for_peers(opts);
        rooms.extend(single_sid);
        if selects_all {
            // Other nodes do not know the sender, so exclude it explicitly.
            except.extend(self.ids.public_sids(opts.sid).iter().map(ToString::to_string));
        } else if rooms.is_empty() {
            // No remote socket is selected, and in the log an empty `rooms` would mean the whole namespace.
            return None;
        }

        let PeerEvent { json, attachments } = PeerEvent::from_packet(packet).ok()?;
        Some(Broadcast { rooms, except, json, attachments })
    }

    /// Delivers a stored broadcast to the local sockets that are in its rooms now, other than the `skipped` ones.
    pub(super) fn deliver_stored(&self, broadcast: &Broadcast, skipped: &BTreeSet<command::Sid>) {
        let Broadcast { rooms, except, json, attachments } = broadcast.clone();
        // As in the log, a socket's sid always selects it, even if it has left the room of that name.
        let sockets_named = |name: &str| self.ids.internal_socket_id(name.parse().ok()?);
        let mut sockets: HashSet<_> = rooms.iter().filter_map(|room| sockets_named(room)).collect();
        let selection = SocketSelection { all: rooms.is_empty(), rooms, except, one: None };
        sockets.extend(self.local.sockets(selection.into_options()));
        for socket in skipped.iter().filter_map(|sid| sockets_named(sid.as_str())) {
            sockets.remove(&socket);
        }

        let packet = PeerEvent { json, attachments }.into_packet(self.ns());
        if let Some(limit) = self.hub.queue_limit() {
            limit.count_packet_or_cut(&packet, &self.transports_of_sockets(sockets.iter().copied().collect()));
        }
        for socket in sockets {
            // No offset may follow an event that was not queued. After the cut, the client gets it in its replay.
            if self.local.broadcast(packet.clone(), BroadcastOptions::new(socket)).is_err() {
                self.transports_of_sockets(vec![socket]).iter().for_each(|transport| transport.cut());
            }
        }
    }

    fn send_to_peers(&self, store: &Store, packet: &Packet, opts: &BroadcastOptions) -> Result<(), PeerSendError> {
        let only_node = match self.target_nodes(opts) {
            TargetNodes::Here => return Ok(()),
            TargetNodes::On(node) => Some(node),
            TargetNodes::Everywhere => None,
        };
        let mut event = PeerEvent::from_packet(packet)?;
        let volatile = opts.has_flag(BroadcastFlags::Volatile);
        // An older node cannot keep its clients from mistaking a final string argument for their offset.
        if !store.cluster_supports(level::OFFSET_RESTORE) {
            event.json = recovery_offset::append_null_argument(&event.json).unwrap_or(event.json);
        }
        let notice = peer::encode_peer_message(&PeerNotice::Broadcast {
            ns: self.ns(),
            to: self.selection_for_peers(opts),
            volatile,
            event,
        })?;
        store.bus_broadcast(only_node, &notice).map_err(|why| PeerSendError(why.why().to_owned()))
    }

    /// If a broadcast reaches nobody, finds a chat room that the handler probably meant. Chat rooms are kept apart from
    /// socketioxide's rooms because clients can join them freely, and could otherwise listen in on any handler.
    fn find_mistargeted_chat_room(&self, store: &Store, opts: &BroadcastOptions) -> Option<String> {
        // Below this level, the replicated state does not know the sockets' rooms.
        if !store.cluster_supports(level::SOCKET_STATE) {
            return None;
        }
        let ns = Namespace::new(self.local.path().as_str())?;
        let is_chat_room = |state: &State, name: &str| {
            let record = command::Room::new(name).and_then(|room| state.room(&ns, &room));
            record.is_some_and(|record| record.members + record.entered > 0)
        };
        let room = store.read(|state| {
            let room = opts.rooms.iter().find(|room| is_chat_room(state, room))?;
            let has_no_recipients = opts.rooms.iter().all(|room| !state.has_socket_room(&ns, room));
            has_no_recipients.then(|| room.to_string())
        })?;
        // The replicated state may not yet know of a local socket that has just joined.
        let mut local_opts = BroadcastOptions::default();
        local_opts.rooms.clone_from(&opts.rooms);
        self.local.sockets(local_opts).is_empty().then_some(room)
    }

    fn report_broadcast_failure(&self, why: &str) -> BroadcastError {
        static BROADCAST_ERROR_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(10));
        if BROADCAST_ERROR_LOG_THROTTLE.is_due(self.local.path()) {
            tracing::warn!(ns = self.ns(), "a handler's broadcast has failed: {why}");
        }
        AdapterError(Box::new(std::io::Error::other(why))).into()
    }
}
