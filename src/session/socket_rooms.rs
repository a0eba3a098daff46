//! Indexes ordinary Socket.IO rooms, to select the recipients of a broadcast. Chat rooms are separate: they belong to
//! users, and depend on rights.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

/// The sockets that receive broadcasts, by namespace and room. `K` is the owner's key for a socket.
///
/// This type is part of the workers' upgrade record, so its fields must not change.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub struct SocketRoomIndex<K: Ord>(HashMap<String, NamespaceIndex<K>>);

#[derive(Serialize, Deserialize)]
struct NamespaceIndex<K: Ord> {
    all: BTreeSet<K>,
    rooms: HashMap<String, BTreeSet<K>>,
}

/// One socket's rooms. The owner stores them with the socket, but only the index changes them.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JoinedRooms(BTreeSet<String>);

impl JoinedRooms {
    pub fn names(&self) -> &BTreeSet<String> {
        &self.0
    }
}

impl<K: Ord> Default for SocketRoomIndex<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Ord + Clone> SocketRoomIndex<K> {
    /// Subscribes a socket to broadcasts. Returns false if it was already subscribed.
    pub fn subscribe(&mut self, ns: &str, socket: K) -> bool {
        let empty = || NamespaceIndex { all: BTreeSet::new(), rooms: HashMap::new() };
        self.0.entry(ns.to_owned()).or_insert_with(empty).all.insert(socket)
    }

    pub fn unsubscribe(&mut self, ns: &str, socket: &K, joined: &mut JoinedRooms) {
        let Some(index) = self.0.get_mut(ns) else { return };
        for room in std::mem::take(&mut joined.0) {
            index.leave(socket, &room);
        }
        index.all.remove(socket);
        if index.all.is_empty() {
            self.0.remove(ns);
        }
    }

    /// Joins or leaves rooms. Does nothing for a socket that is not subscribed.
    pub fn change_rooms(&mut self, ns: &str, socket: &K, joined: &mut JoinedRooms, rooms: &[String], join: bool) {
        let Some(index) = self.0.get_mut(ns).filter(|index| index.all.contains(socket)) else { return };
        for room in rooms {
            if join {
                joined.0.insert(room.clone());
                index.rooms.entry(room.clone()).or_default().insert(socket.clone());
            } else {
                joined.0.remove(room);
                index.leave(socket, room);
            }
        }
    }

    /// The sockets in any of these rooms, sorted by key. An empty `rooms` selects the whole namespace.
    pub fn in_rooms(&self, ns: &str, rooms: &[String]) -> Vec<K> {
        let Some(index) = self.0.get(ns) else { return Vec::new() };
        if rooms.is_empty() {
            return index.all.iter().cloned().collect();
        }
        let mut sockets: Vec<K> = rooms.iter().filter_map(|room| index.rooms.get(room)).flatten().cloned().collect();
        sockets.sort_unstable();
        sockets.dedup();
        sockets
    }
}

impl<K: Ord> NamespaceIndex<K> {
    fn leave(&mut self, socket: &K, room: &str) {
        let Some(members) = self.rooms.get_mut(room) else { return };
        members.remove(socket);
        if members.is_empty() {
            self.rooms.remove(room);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_is_selected_once_and_leaves_nothing_behind() {
        let mut index = SocketRoomIndex::default();
        let rooms = ["a", "b"].map(String::from);
        let [mut first, mut second] = [(); 2].map(|()| JoinedRooms::default());
        index.subscribe("/", 1);
        index.change_rooms("/", &1, &mut first, &rooms, true);
        index.change_rooms("/", &2, &mut second, &rooms, true);
        index.subscribe("/", 2);
        assert_eq!(index.in_rooms("/", &rooms), [1], "the second socket was not subscribed at its join");
        assert_eq!(index.in_rooms("/", &[]), [1, 2]);
        assert!(index.in_rooms("/other", &rooms).is_empty());

        index.unsubscribe("/", &1, &mut first);
        assert!(first.names().is_empty() && index.0["/"].rooms.is_empty());
        index.unsubscribe("/", &2, &mut second);
        assert!(index.0.is_empty());
    }
}
