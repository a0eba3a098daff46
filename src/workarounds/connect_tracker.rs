//! Tracks the CONNECTs that a client has sent on one transport, to detect one that socketioxide would ignore.
//!
//! A client application may withdraw a CONNECT before its reply. A stock client sends nothing in that case, so its
//! session remains, and socketioxide ignores the next CONNECT to a namespace that is connected or connecting. The
//! application would wait forever, or continue under its former identity. Like Socket.IO's server, moim closes the
//! transport instead, so the client reconnects and sends one CONNECT per namespace.
//!
//! Some clients (rust_socketio, used as in its guide) send an event right after their CONNECT. Because a CONNECT takes
//! a commit in moim, socketioxide does not know the socket yet and would close the connection. On a WebSocket, such an
//! event is therefore held until the CONNECT reply. An event in a long-polling POST is not held, because the reply is
//! only known to be delivered when the client polls, which may be later.
//!
//! Invariants:
//! * A CONNECT that equals a pending one may be ignored, because the reply to the first also serves the second.
//! * A client may connect to a namespace again after it was refused, has left, or was disconnected by the server.

use parking_lot::{Mutex, MutexGuard};

use crate::packet::head::{PacketKind, SocketIoPacketHead};

/// Maximum number of namespaces per transport, far more than any ordinary client uses. Exceeding it cuts the transport.
pub const NAMESPACES_PER_TRANSPORT_MAX: usize = 1024;
/// How many bytes of a client's packet are examined. A CONNECT this long or longer never counts as equal to another.
pub const CONNECT_PACKET_SCAN_BYTES: usize = 2048;

/// Start of a CONNECT packet: Engine.IO's type for a message, then Socket.IO's packet type.
const CONNECT_PACKET_PREFIX: &[u8] = b"40";
const DISCONNECT_PACKET_PREFIX: &[u8] = b"41";

#[derive(Default)]
pub struct ConnectTracker(Mutex<Vec<NamespaceConnectState>>);

struct NamespaceConnectState {
    name: Box<[u8]>,
    /// The first bytes of the CONNECT. `None` once it has been accepted.
    pending_connect: Option<Box<[u8]>>,
}

/// True if this packet must be [recorded](ConnectTracker::record_inbound). Its first two bytes are enough to decide.
pub fn is_connect_or_disconnect(head: &[u8]) -> bool {
    head.starts_with(CONNECT_PACKET_PREFIX) || head.starts_with(DISCONNECT_PACKET_PREFIX)
}

pub fn packet_start_for_tracker(packet: &[u8]) -> &[u8] {
    &packet[..packet.len().min(CONNECT_PACKET_SCAN_BYTES)]
}

impl ConnectTracker {
    /// Records a packet from the client. `head` is at most its first [`CONNECT_PACKET_SCAN_BYTES`] bytes. Must be
    /// called before socketioxide gets the packet. Returns false if the transport has to end.
    pub fn record_inbound(&self, head: &[u8]) -> bool {
        let Ok(SocketIoPacketHead { kind: kind @ (PacketKind::Connect | PacketKind::Disconnect), ns, .. }) =
            SocketIoPacketHead::read(head)
        else {
            return true;
        };
        let mut namespaces = self.lock();
        let index = namespaces.iter().position(|each| *each.name == *ns);
        if kind == PacketKind::Disconnect {
            if let Some(index) = index {
                namespaces.swap_remove(index);
            }
            return true;
        }

        match index {
            Some(index) => {
                let is_whole_packet = head.len() < CONNECT_PACKET_SCAN_BYTES;
                let repeats_pending_connect = namespaces[index].pending_connect.as_deref() == Some(head);
                is_whole_packet && repeats_pending_connect
            }
            None => {
                // Grow by one, because most clients use a single namespace.
                namespaces.reserve_exact(1);
                namespaces.push(NamespaceConnectState { name: ns.into(), pending_connect: Some(head.into()) });
                namespaces.len() <= NAMESPACES_PER_TRANSPORT_MAX
            }
        }
    }

    /// Records a packet to the client, which may be the reply to a CONNECT.
    pub fn record_outbound(&self, packet: &[u8]) {
        let Ok(SocketIoPacketHead { kind: kind @ (PacketKind::Connect | PacketKind::ConnectError), ns, .. }) =
            SocketIoPacketHead::read(packet)
        else {
            return;
        };
        let mut namespaces = self.lock();
        let Some(index) = namespaces.iter().position(|each| *each.name == *ns) else { return };
        if kind == PacketKind::Connect {
            namespaces[index].pending_connect = None;
        } else {
            namespaces.swap_remove(index);
        }
    }

    /// Forgets a namespace after the server has disconnected the client from it.
    pub fn remove_namespace(&self, name: &str) {
        self.lock().retain(|each| *each.name != *name.as_bytes());
    }

    /// True if a packet that begins with `head` is an event or ack for a namespace whose CONNECT is pending.
    pub fn precedes_connect_reply(&self, head: &[u8]) -> bool {
        match SocketIoPacketHead::read(head) {
            Ok(SocketIoPacketHead { kind: PacketKind::Event | PacketKind::Ack, ns, .. }) => {
                self.lock().iter().any(|each| *each.name == *ns && each.pending_connect.is_some())
            }
            _ => false,
        }
    }

    /// True if a packet that begins with `head` is an event or ack for a namespace that the client is neither in nor
    /// connecting to. False if `head` is too short to tell.
    pub(crate) fn is_for_absent_namespace(&self, head: &[u8]) -> bool {
        match SocketIoPacketHead::read(head) {
            Ok(SocketIoPacketHead { kind: PacketKind::Event | PacketKind::Ack, ns, rest: Some([_, ..]), .. }) => {
                self.lock().iter().all(|each| *each.name != *ns)
            }
            _ => false,
        }
    }

    /// True if the client is in no namespace and has no pending CONNECT.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// True if the client is in a namespace: one of its CONNECTs was accepted.
    pub fn has_connected(&self) -> bool {
        self.lock().iter().any(|each| each.pending_connect.is_none())
    }

    /// True if a CONNECT has no reply yet. Otherwise, `record_outbound` need not be called.
    pub fn has_pending_connect(&self) -> bool {
        self.lock().iter().any(|each| each.pending_connect.is_some())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<NamespaceConnectState>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_accepted(tracker: &ConnectTracker, packets: &[&str]) {
        for packet in packets {
            assert!(tracker.record_inbound(packet.as_bytes()), "{packet}");
        }
    }

    #[track_caller]
    fn assert_ends_transport(tracker: &ConnectTracker, packets: &[&str]) {
        for packet in packets {
            assert!(!tracker.record_inbound(packet.as_bytes()), "{packet}");
        }
    }

    #[test]
    fn second_connect_cuts_the_transport_unless_it_repeats_a_pending_one() {
        let tracker = ConnectTracker::default();
        assert_accepted(&tracker, &["40{\"user\":1}", "40/g,", "40{\"user\":1}"]);
        assert_ends_transport(&tracker, &["40{\"user\":2}"]);
        assert!(tracker.has_pending_connect());

        tracker.record_outbound(b"42[\"40\"]");
        tracker.record_outbound(b"40{\"sid\":1}");
        assert!(tracker.has_pending_connect(), "/g has no reply yet");
        tracker.record_outbound(b"40/g,{\"sid\":1}");
        assert!(!tracker.has_pending_connect());

        let connects_to_connected_namespaces = ["40{\"user\":1}", "40/g", "40/g,x", "40/,"];
        assert_ends_transport(&tracker, &connects_to_connected_namespaces);
        let connect_to_new_namespace = "40/gg,";
        assert_accepted(&tracker, &[connect_to_new_namespace]);
    }

    #[test]
    fn connect_is_allowed_again_after_leave_refusal_or_disconnect() {
        let tracker = ConnectTracker::default();
        assert_accepted(&tracker, &["40/g,"]);
        tracker.record_outbound(b"40/g,{}");

        // The client leaves (`41`), first after a reply and then before one.
        assert_accepted(&tracker, &["41/g,", "40/g,1", "41/g", "41/other", "40/g,2"]);

        let refusal = b"44/g,{\"message\":\"unauthorized\"}";
        tracker.record_outbound(refusal);
        assert_accepted(&tracker, &["40/g,3"]);
        tracker.record_outbound(b"40/g,{}");

        tracker.remove_namespace("/g");
        assert_accepted(&tracker, &["40/g,4"]);
        assert_ends_transport(&tracker, &["40/g,5"]);
    }

    #[test]
    fn event_is_early_until_the_connect_reply() {
        let tracker = ConnectTracker::default();
        let in_main = ["42[\"join\",\"r\"]", "4217[\"join\"]", "431[]", "451-[{}]"];
        let in_g = ["42/g,1[\"a\"]", "452-/g,[]"];
        let is_early = |packet: &str| tracker.precedes_connect_reply(packet.as_bytes());
        let count_early = || in_main.into_iter().chain(in_g).filter(|packet| is_early(packet)).count();
        assert_eq!(count_early(), 0, "without a CONNECT, socketioxide decides");

        assert_accepted(&tracker, &["40", "40/g,{}"]);
        assert_eq!(count_early(), in_main.len() + in_g.len());
        for other in ["3", "40", "41", "42/other,[]", "2probe", "b4A"] {
            assert!(!is_early(other), "{other}");
        }

        tracker.record_outbound(b"40{\"sid\":1}");
        assert_eq!(count_early(), in_g.len(), "/g has no reply yet");
        tracker.record_outbound(b"44/g,{}");
        assert_eq!(count_early(), 0, "a refusal is a reply too");
    }

    #[test]
    fn namespace_is_absent_after_a_disconnect() {
        let tracker = ConnectTracker::default();
        assert_accepted(&tracker, &["40", "40/game,"]);
        tracker.remove_namespace("/");
        for packet in ["42[]", "431[]", "451-[{}]", "42/other,[]"] {
            assert!(tracker.is_for_absent_namespace(packet.as_bytes()), "{packet}");
        }
        for packet in ["42/game,[]", "42/ga", "42", "40", "41", "3", "b4A"] {
            assert!(!tracker.is_for_absent_namespace(packet.as_bytes()), "{packet}");
        }
    }

    #[test]
    fn truncated_connects_never_count_as_equal() {
        let tracker = ConnectTracker::default();
        let long = vec![b'4'; CONNECT_PACKET_SCAN_BYTES - CONNECT_PACKET_PREFIX.len()];
        let connect = [CONNECT_PACKET_PREFIX, &long].concat();
        assert!(tracker.record_inbound(&connect));
        assert!(!tracker.record_inbound(&connect));
    }

    #[test]
    fn namespaces_are_bounded() {
        let tracker = ConnectTracker::default();
        for n in 0..NAMESPACES_PER_TRANSPORT_MAX {
            assert!(tracker.record_inbound(format!("40/{n},").as_bytes()));
        }
        assert!(!tracker.record_inbound(b"40/one-more,"));
    }
}
