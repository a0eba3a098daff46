//! Saves the rooms and data that handlers give a socket, so that they are restored with its session.
//!
//! A change takes effect on this node immediately, and is proposed in the background. Nothing more is written to the
//! client until it is committed. A client that has seen the ack of a join is therefore in that room after any recovery,
//! even if this node is killed.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use moim_raft::{
    Store, Ticket,
    command::{Command, SessionEpoch, SocketChange, User},
    level,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use socketioxide::{adapter::Adapter, socket::Socket};
use socketioxide_core::adapter::Room;

use crate::{client::Transport, limits::log_throttle::LogThrottle};

/// The size limit for a socket's rooms, and for its data. Clients often choose the names, and every node stores them.
const SOCKET_STATE_BYTES_MAX: usize = 256 << 10;

/// Values that handlers keep with a socket, by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SocketData(pub BTreeMap<String, Value>);

impl SocketData {
    pub fn parse(json: &str) -> Self {
        // Parse the values one by one, so that a value nested too deeply does not lose the others.
        let members: BTreeMap<String, &serde_json::value::RawValue> = serde_json::from_str(json).unwrap_or_default();
        Self(members.into_iter().filter_map(|(name, json)| Some((name, json.get().parse().ok()?))).collect())
    }

    pub fn json(&self) -> String {
        serde_json::json!(self.0).to_string()
    }

    /// The value called `name`, or `None` if it is missing or not a `T`.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        T::deserialize(self.0.get(name)?).ok()
    }

    /// Sets a value. `null` removes it.
    pub fn set(&mut self, name: String, value: Value) {
        match value {
            Value::Null => self.0.remove(&name),
            value => self.0.insert(name, value),
        };
    }
}

/// Saves one socket's state to its session. It is kept in the socket's extensions.
pub struct SocketStateSaver {
    store: Store,
    epoch: SessionEpoch,
    pub user: User,
    pub transport: Transport,
    /// True if the socket receives broadcasts only for its saved rooms.
    keeps_events: bool,
    /// Locked from a change until its proposal, so that changes reach the log in order.
    state: Mutex<SavedSocketState>,
}

#[derive(Default)]
struct SavedSocketState {
    /// The rooms that are in the log or on their way there, and their total size.
    rooms: HashSet<String>,
    rooms_bytes: usize,
    data: SocketData,
    has_unsaved_data: bool,
    has_stopped_saving: bool,
    /// True once the server has begun to disconnect the socket.
    is_disconnected: bool,
}

impl SocketStateSaver {
    /// Restores a socket's rooms and data from its session.
    pub fn restore<A: Adapter>(
        socket: &Socket<A>,
        store: Store,
        (epoch, user): (SessionEpoch, User),
        transport: Transport,
        keeps_events: bool,
    ) -> Arc<Self> {
        let mut state = SavedSocketState::default();
        let is_resumed = epoch.generation > 1;
        if is_resumed {
            let (rooms, data) = store.read(|stored| (stored.socket_rooms(&epoch.sid), stored.socket_data(&epoch.sid)));
            let rooms: Vec<String> = rooms.into_keys().collect();
            socket.join(rooms.clone());
            state.rooms.extend(rooms.iter().cloned());
            state.rooms_bytes = SocketChange::Join(rooms).bytes();
            state.data = data.as_deref().map(SocketData::parse).unwrap_or_default();
        }
        let saver = Arc::new(Self { store, epoch, user, transport, keeps_events, state: Mutex::new(state) });
        socket.extensions.insert(saver.clone());
        saver
    }

    /// `None` for a socket without a session.
    pub fn of<A: Adapter>(socket: &Socket<A>) -> Option<Arc<Self>> {
        socket.extensions.get()
    }

    pub fn save_room_change(&self, rooms: &[Room], has_joined: bool) {
        let mut state = self.state.lock();
        let rooms = rooms.iter().map(|room| &**room);
        if has_joined {
            self.save_joins(&mut state, rooms);
        } else {
            self.save_leaves(&mut state, rooms);
        }
    }

    /// Saves any unsaved changes. These arise because code that holds socketioxide's socket can change its rooms
    /// unnoticed, and because a cluster with older nodes saves nothing. `rooms` returns the socket's rooms, or `None`
    /// if it is closed.
    pub fn save_changes(&self, rooms: impl FnOnce() -> Option<Vec<Room>>) {
        let mut state = self.state.lock();
        let Some(rooms) = rooms() else { return };
        let current: HashSet<&str> = rooms.iter().map(|room| &**room).collect();
        let left: Vec<String> = state.rooms.iter().filter(|room| !current.contains(room.as_str())).cloned().collect();
        self.save_leaves(&mut state, left.iter().map(String::as_str));
        self.save_joins(&mut state, current.into_iter());
        self.save_data(&mut state);
    }

    pub fn save_changes_of<A: Adapter>(socket: &Socket<A>) {
        if let Some(saver) = Self::of(socket) {
            // Read the rooms first, because socketioxide marks a socket as closed before it removes its rooms.
            saver.save_changes(|| {
                let rooms = socket.rooms();
                socket.connected().then_some(rooms)
            });
        }
    }

    /// The saved rooms, plus the room named after the socket's id.
    pub fn rooms(&self) -> Vec<Room> {
        self.state.lock().rooms.iter().cloned().chain([self.epoch.sid.to_string()]).map(Room::Owned).collect()
    }

    pub fn read_data<T>(&self, read: impl FnOnce(&SocketData) -> T) -> T {
        read(&self.state.lock().data)
    }

    pub fn set_data(&self, values: impl IntoIterator<Item = (String, Value)>) {
        let mut state = self.state.lock();
        for (name, value) in values {
            let old_value = state.data.0.get(&name).unwrap_or(&Value::Null);
            if *old_value != value {
                state.has_unsaved_data = true;
            }
            state.data.set(name, value);
        }
        self.save_data(&mut state);
    }

    /// Stops saving changes. Disconnect handlers often clean up, which must not affect a client that reconnects.
    pub fn stop_saving(&self) {
        self.state.lock().has_stopped_saving = true;
    }

    pub(super) fn mark_disconnected(&self) {
        self.state.lock().is_disconnected = true;
    }

    pub(super) fn is_disconnected(&self) -> bool {
        self.state.lock().is_disconnected
    }

    fn can_save(&self, state: &SavedSocketState) -> bool {
        !state.has_stopped_saving && self.store.cluster_supports(level::SOCKET_STATE)
    }

    fn save_joins<'a>(&self, state: &mut SavedSocketState, rooms: impl Iterator<Item = &'a str>) {
        if !self.can_save(state) {
            return;
        }
        let mut joined = Vec::new();
        for room in rooms {
            // Each socket is in the room of its id anyway.
            if room == self.epoch.sid.as_str() || state.rooms.contains(room) {
                continue;
            }
            state.rooms.insert(room.to_owned());
            joined.push(room.to_owned());
        }
        if joined.is_empty() {
            return;
        }
        let change = SocketChange::Join(joined);
        state.rooms_bytes += change.bytes();
        self.propose(state, change);
    }

    fn save_leaves<'a>(&self, state: &mut SavedSocketState, rooms: impl Iterator<Item = &'a str>) {
        if !self.can_save(state) {
            return;
        }
        let mut left = Vec::new();
        for room in rooms {
            let was_saved = state.rooms.remove(room);
            if was_saved {
                left.push(room.to_owned());
            }
        }
        if left.is_empty() {
            return;
        }
        let change = SocketChange::Leave(left);
        state.rooms_bytes -= change.bytes();
        self.propose(state, change);
    }

    fn save_data(&self, state: &mut SavedSocketState) {
        if self.can_save(state) && state.has_unsaved_data {
            state.has_unsaved_data = false;
            self.propose(state, SocketChange::Data(state.data.json()));
        }
    }

    /// Proposes `change`, or `Overflow` if the rooms or the data have become too large. An overflow ends all saving.
    fn propose(&self, state: &mut SavedSocketState, mut change: SocketChange) {
        static STATE_OVERFLOW_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));
        let overflows = state.rooms_bytes.max(change.bytes()) > SOCKET_STATE_BYTES_MAX;
        if overflows {
            change = SocketChange::Overflow;
            state.has_stopped_saving = true;
            if STATE_OVERFLOW_LOG_THROTTLE.is_due(self.user.as_str()) {
                tracing::warn!(
                    user = %self.user,
                    max = SOCKET_STATE_BYTES_MAX,
                    "a socket's rooms or data are too large to be saved. Its client will not be recovered"
                );
            }
        }

        let transport = self.transport.clone();
        // This job holds back the client's output until the change is committed.
        let job = self.transport.app_work().commits.begin();
        let would_miss_broadcasts = overflows && self.keeps_events;
        // Cut the transport if the proposal fails. A command that is committed but refused needs no handling, because
        // the session has then ended or moved, and its seat with it.
        let ticket = Ticket::new(move |outcome| {
            if outcome.is_err() || would_miss_broadcasts {
                transport.cut();
            }
            drop(job);
        });
        self.store.propose(Command::ChangeSocket { by: self.epoch.clone(), change }, ticket);
    }
}
