//! Maps between a namespace's public sids and socketioxide's socket ids. Clients, handlers and other nodes know a
//! socket by its session's sid, whereas socketioxide's id changes with every connection.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use socketioxide::{
    adapter::Adapter,
    socket::{Sid, Socket},
};

/// Both directions of the mapping, and a value `T` for each socket.
pub struct PublicSidMap<T>(Mutex<PublicSidMapInner<T>>);

struct PublicSidMapInner<T> {
    by_socket: HashMap<Sid, (Sid, T)>,
    by_public: HashMap<Sid, Sid>,
}

/// Removes a socket's entries from the map when dropped. The socket keeps it in its extensions.
struct PublicSidGuard<T> {
    socket: Sid,
    public: Sid,
    ids: Arc<PublicSidMap<T>>,
}

impl<T> Default for PublicSidMap<T> {
    fn default() -> Self {
        Self(Mutex::new(PublicSidMapInner { by_socket: HashMap::new(), by_public: HashMap::new() }))
    }
}

impl<T: Send + 'static> PublicSidMap<T> {
    /// Gives a socket its public sid, and adds it to the room of that name. If a client reconnects before its old
    /// connection is found dead, two sockets share a sid, which then maps to the newer one.
    pub fn register<A: Adapter>(self: &Arc<Self>, socket: &Socket<A>, public: Sid, value: T) {
        let mut maps = self.0.lock();
        maps.by_socket.insert(socket.id, (public, value));
        maps.by_public.insert(public, socket.id);
        drop(maps);
        socket.extensions.insert(Arc::new(PublicSidGuard { socket: socket.id, public, ids: self.clone() }));
        socket.join(public);
    }

    pub fn public_sid<A: Adapter>(socket: &Socket<A>) -> Option<Sid> {
        socket.extensions.get::<Arc<PublicSidGuard<T>>>().map(|registration| registration.public)
    }

    pub fn internal_socket_id(&self, public: Sid) -> Option<Sid> {
        self.0.lock().by_public.get(&public).copied()
    }

    /// Returns the public sids of these sockets, skipping unregistered ones.
    pub fn public_sids(&self, sockets: impl IntoIterator<Item = Sid>) -> Vec<Sid> {
        let maps = self.0.lock();
        sockets.into_iter().filter_map(|socket| maps.by_socket.get(&socket).map(|(public, _)| *public)).collect()
    }

    pub fn filter_map_values<U>(&self, sockets: Vec<Sid>, read: impl Fn(&T) -> Option<U>) -> Vec<U> {
        let maps = self.0.lock();
        sockets.iter().filter_map(|socket| maps.by_socket.get(socket).and_then(|(_, value)| read(value))).collect()
    }
}

impl<T> Drop for PublicSidGuard<T> {
    fn drop(&mut self) {
        let mut maps = self.ids.0.lock();
        // A client that rejoins a namespace on the same transport has the same socket id but a new public sid.
        if maps.by_socket.get(&self.socket).is_some_and(|(public, _)| *public == self.public) {
            maps.by_socket.remove(&self.socket);
        }
        if maps.by_public.get(&self.public) == Some(&self.socket) {
            maps.by_public.remove(&self.public);
        }
    }
}
