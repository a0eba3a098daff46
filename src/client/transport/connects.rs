//! Tracks a transport's CONNECTs on their way to socketioxide, and holds the leases on their dynamic namespaces.

use super::Transport;
use crate::{
    packet::head::{PacketKind, SocketIoPacketHead},
    workarounds::{connect_tracker::NAMESPACES_PER_TRANSPORT_MAX, dynamic_namespaces::NamespaceLease},
};

impl Transport {
    /// Records a packet from the client and, for a CONNECT to a dynamic namespace, creates that namespace. Must be
    /// called before socketioxide gets the packet. Returns false if the transport has to end.
    pub(in crate::client) fn record_inbound(&self, head: &[u8]) -> bool {
        if !self.0.editor.connects.record_inbound(head) {
            return false;
        }
        let Ok(SocketIoPacketHead { kind: PacketKind::Connect, ns, .. }) = SocketIoPacketHead::read(head) else {
            return true;
        };
        let Some(lease) = str::from_utf8(ns).ok().and_then(|ns| self.0.namespaces.lease(ns)) else { return true };
        let leases = &mut self.lock().connect_leases;
        leases.push(lease);
        // The lease of a CONNECT that socketioxide ignores stays here until the transport ends.
        leases.len() <= NAMESPACES_PER_TRANSPORT_MAX
    }

    /// True if the client has sent this packet before it could know that the server has disconnected it. socketioxide
    /// must not get the packet yet, because it would end the session and discard the DISCONNECT and all that is queued
    /// before it.
    pub(in crate::client) fn races_with_disconnect(&self, head: &[u8]) -> bool {
        self.0.editor.connects.is_for_absent_namespace(head)
            && (self.has_pending_edits() || self.app_work().is_closing())
    }

    /// Takes the lease of a CONNECT that has reached its middleware. `None` if the namespace is not dynamic.
    pub(crate) fn take_connect_lease(&self, ns: &str) -> Option<NamespaceLease> {
        let leases = &mut self.lock().connect_leases;
        let index = leases.iter().position(|lease| lease.ns() == ns)?;
        let lease = leases.swap_remove(index);
        if leases.is_empty() {
            leases.shrink_to_fit();
        }
        Some(lease)
    }
}
