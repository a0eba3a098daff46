//! Public sids of this node's sockets. Handlers and other nodes know the sockets by them.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use socketioxide::socket::{Sid, Socket};

use super::{PeerAdapter, SavedSocket, SocketRef};
use crate::client::Transport;

/// Both directions of the mapping, for one namespace.
#[derive(Default)]
pub struct Names(Mutex<SocketNames>);

#[derive(Default)]
struct SocketNames {
    public: HashMap<Sid, (Sid, Transport, Option<Arc<SavedSocket>>)>,
    sockets: HashMap<Sid, Sid>,
}

/// Name of a socket, stored in its extensions, so that the name ends with the socket.
#[derive(Clone)]
struct NamedSocket(Arc<NameEntry>);

struct NameEntry {
    socket: Sid,
    public: Sid,
    names: Arc<Names>,
}

/// The public sid of a socket: the id that its client knows, and that `fetch_sockets` returns. The `id` of
/// socketioxide's own `Socket` belongs to the connection: clients do not know it, and it changes when they reconnect.
pub fn public_sid(socket: &Socket<PeerAdapter>) -> Option<Sid> {
    socket.extensions.get::<NamedSocket>().map(|named| named.0.public)
}

impl Names {
    /// Names a socket, and puts it into the room with that name. Two sockets have the same name if a client returned
    /// before its old connection was found dead. Then the newer one gets it.
    pub fn name(self: &Arc<Self>, socket: &SocketRef, public: Sid, transport: Transport) {
        {
            let mut maps = self.0.lock();
            maps.public.insert(socket.id, (public, transport, SavedSocket::of(socket)));
            maps.sockets.insert(public, socket.id);
        }
        let entry = NameEntry { socket: socket.id, public, names: self.clone() };
        socket.extensions.insert(NamedSocket(Arc::new(entry)));
        socket.join(public);
    }

    pub fn socket(&self, public: Sid) -> Option<Sid> {
        self.0.lock().sockets.get(&public).copied()
    }

    pub fn public(&self, sockets: impl IntoIterator<Item = Sid>) -> Vec<Sid> {
        let maps = self.0.lock();
        sockets.into_iter().filter_map(|socket| maps.public.get(&socket).map(|named| named.0)).collect()
    }

    /// The transports of these sockets.
    pub fn transports(&self, sockets: Vec<Sid>) -> Vec<Transport> {
        let maps = self.0.lock();
        sockets.iter().filter_map(|socket| maps.public.get(socket).map(|named| named.1.clone())).collect()
    }

    /// The sessions behind these sockets.
    pub fn saved(&self, sockets: Vec<Sid>) -> Vec<Arc<SavedSocket>> {
        let maps = self.0.lock();
        sockets.iter().filter_map(|socket| maps.public.get(socket)?.2.clone()).collect()
    }

    /// Cuts the transports of all named sockets.
    pub fn cut(&self) {
        let transports: Vec<Transport> = self.0.lock().public.values().map(|named| named.1.clone()).collect();
        transports.iter().for_each(Transport::cut);
    }
}

impl Drop for NameEntry {
    fn drop(&mut self) {
        let mut maps = self.names.0.lock();
        // A client that leaves a namespace and returns on the same transport has the same socket id there, but
        // another name.
        if maps.public.get(&self.socket).is_some_and(|named| named.0 == self.public) {
            maps.public.remove(&self.socket);
        }
        if maps.sockets.get(&self.public) == Some(&self.socket) {
            maps.sockets.remove(&self.public);
        }
    }
}
