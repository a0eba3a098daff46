//! Selections: the sockets that a handler addresses, and the nodes on which they can be.

use moim_raft::NodeId;
use socketioxide::socket::Sid;
use socketioxide_core::{
    Uid,
    adapter::{BroadcastFlags, BroadcastOptions, Room},
};

use crate::{peer::SocketSelection, socketio::PeerAdapter};

/// Nodes on which the sockets of a selection can be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetNodes {
    Here,
    On(NodeId),
    Everywhere,
}

/// Converts a node's id to socketioxide's server id.
pub fn node_id_to_server_uid(node: NodeId) -> Uid {
    format!("{node:016x}").parse().expect("16 digits are an id")
}

fn server_uid_to_node_id(server: Uid) -> Option<NodeId> {
    NodeId::from_str_radix(&server.to_string(), 16).ok()
}

/// The socket, if the selection is a single one: the handler's own, or a remote one by its public sid.
fn single_selected_socket(opts: &BroadcastOptions) -> Option<Sid> {
    (opts.rooms.is_empty() && !opts.has_flag(BroadcastFlags::Broadcast)).then_some(opts.sid).flatten()
}

impl PeerAdapter {
    pub(super) fn target_nodes(&self, opts: &BroadcastOptions) -> TargetNodes {
        if opts.has_flag(BroadcastFlags::Local) {
            return TargetNodes::Here;
        }
        match (single_selected_socket(opts), opts.server_id) {
            // The selection is the handler's own socket.
            (Some(_), None) => TargetNodes::Here,
            (Some(sid), Some(server)) => match self.ids.internal_socket_id(sid) {
                Some(_) => TargetNodes::Here,
                // The client may have moved to another node since the socket was fetched.
                None => match self.hub.session_node(sid).or(server_uid_to_node_id(server)) {
                    Some(node) if node != self.hub.local_node() => TargetNodes::On(node),
                    _ => TargetNodes::Here,
                },
            },
            (None, _) => TargetNodes::Everywhere,
        }
    }

    /// The selection for other nodes. It leaves out the id of the sending socket, which is on this node.
    pub(super) fn selection_for_peers(&self, opts: &BroadcastOptions) -> SocketSelection {
        let texts = |rooms: &[Room]| rooms.iter().map(|room| room.to_string()).collect();
        SocketSelection {
            rooms: texts(&opts.rooms),
            except: texts(&opts.except),
            all: opts.has_flag(BroadcastFlags::Broadcast),
            one: single_selected_socket(opts).filter(|_| opts.server_id.is_some()).map(|sid| sid.to_string()),
        }
    }

    /// The selection for the local adapter. A single socket's public sid is translated to socketioxide's id.
    pub(super) fn local_broadcast_options(&self, mut opts: BroadcastOptions) -> BroadcastOptions {
        if let Some(sid) = single_selected_socket(&opts)
            && let Some(socket) = self.ids.internal_socket_id(sid)
        {
            opts.sid = Some(socket);
        }
        opts
    }
}

impl SocketSelection {
    /// The selection for the local adapter of the receiving node. A single socket still has its public sid.
    pub fn into_options(self) -> BroadcastOptions {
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
    fn node_id_round_trips_through_server_id() {
        for id in [0, 1, 0x0123_4567_89ab_cdef, NodeId::MAX] {
            assert_eq!(server_uid_to_node_id(node_id_to_server_uid(id)), Some(id));
        }
        assert_eq!(server_uid_to_node_id(Uid::new()), None, "an id of socketioxide's own is no node");
    }
}
