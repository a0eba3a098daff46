//! Selections: the sockets that a handler addresses, and the nodes on which they can be.

use moim_raft::NodeId;
use socketioxide::socket::Sid;
use socketioxide_core::{
    Uid,
    adapter::{BroadcastFlags, BroadcastOptions, Room},
};

use crate::{peer::Selection, socketio::PeerAdapter};

/// Nodes on which the sockets of a selection can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Here,
    On(NodeId),
    Everywhere,
}

/// Converts a node's id to socketioxide's server id.
pub fn server(node: NodeId) -> Uid {
    format!("{node:016x}").parse().expect("16 digits are an id")
}

fn node(server: Uid) -> Option<NodeId> {
    NodeId::from_str_radix(&server.to_string(), 16).ok()
}

/// The socket, if the selection is a single one: the handler's own, or a remote one by its public sid.
fn one(opts: &BroadcastOptions) -> Option<Sid> {
    (opts.rooms.is_empty() && !opts.has_flag(BroadcastFlags::Broadcast)).then_some(opts.sid).flatten()
}

impl PeerAdapter {
    pub(super) fn reach(&self, opts: &BroadcastOptions) -> Reach {
        if opts.has_flag(BroadcastFlags::Local) {
            return Reach::Here;
        }
        match (one(opts), opts.server_id) {
            // The selection is the handler's own socket.
            (Some(_), None) => Reach::Here,
            (Some(sid), Some(server)) => match self.ids.socket_id(sid) {
                Some(_) => Reach::Here,
                // The client may have moved to another node since the socket was fetched.
                None => match self.hub.holder(sid).or(node(server)) {
                    Some(node) if node != self.hub.me() => Reach::On(node),
                    _ => Reach::Here,
                },
            },
            (None, _) => Reach::Everywhere,
        }
    }

    /// The selection for other nodes. It leaves out the id of the sending socket, which is on this node.
    pub(super) fn select(&self, opts: &BroadcastOptions) -> Selection {
        let texts = |rooms: &[Room]| rooms.iter().map(|room| room.to_string()).collect();
        Selection {
            rooms: texts(&opts.rooms),
            except: texts(&opts.except),
            all: opts.has_flag(BroadcastFlags::Broadcast),
            one: one(opts).filter(|_| opts.server_id.is_some()).map(|sid| sid.to_string()),
        }
    }

    /// The selection for the local adapter. A single socket's public sid is translated to socketioxide's id.
    pub(super) fn here(&self, mut opts: BroadcastOptions) -> BroadcastOptions {
        if let Some(sid) = one(&opts)
            && let Some(socket) = self.ids.socket_id(sid)
        {
            opts.sid = Some(socket);
        }
        opts
    }
}

impl Selection {
    /// The selection for the local adapter of the receiving node. A single socket still has its public sid.
    pub fn options(self) -> BroadcastOptions {
        let mut opts = BroadcastOptions::default();
        opts.rooms.extend(self.rooms.into_iter().map(Room::Owned));
        opts.except.extend(self.except.into_iter().map(Room::Owned));
        opts.sid = self.one.and_then(|sid| sid.parse().ok());
        if self.all {
            opts.add_flag(BroadcastFlags::Broadcast);
        }
        opts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_servers_and_back() {
        for id in [0, 1, 0x0123_4567_89ab_cdef, NodeId::MAX] {
            assert_eq!(node(server(id)), Some(id));
        }
        assert_eq!(node(Uid::new()), None, "an id of socketioxide's own is no node");
    }
}
