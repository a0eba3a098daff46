//! Tracks the CONNECTs that a client has sent on one transport, to detect one that socketioxide would ignore.
//!
//! A client application may withdraw a CONNECT before its reply. A stock client sends nothing then, so its session
//! stays, and socketioxide ignores the next CONNECT for a namespace that is connected or connecting. The application
//! would wait forever, or continue under its former identity. Socket.IO's own server closes the transport in this case,
//! and so does moim: the client reconnects and sends one CONNECT for each of its namespaces.
//!
//! Some clients (rust_socketio, used as its guide shows) send an event directly after their CONNECT. socketioxide does
//! not know the socket yet, because a CONNECT takes a commit in moim, and would close the connection. On a WebSocket,
//! such an event is therefore held until the CONNECT reply. An event in a post is not held: the reply is only known to
//! be delivered when the client polls, which may be later.
//!
//! Invariants:
//! * A CONNECT that equals a pending one may be ignored, because the reply to the first also serves the second.
//! * A client may connect to a namespace again after it was refused, has left, or was disconnected by the server.

use parking_lot::{Mutex, MutexGuard};

use crate::packet::head::{PacketHead, PacketKind};

/// Largest number of namespaces on one transport. The transport is cut if there are more, which no ordinary client has.
const NAMESPACES_MAX: usize = 1024;
/// Number of bytes at the start of a client's packet that are examined. A CONNECT that is as long or longer never
/// counts as equal to another one.
pub const HEAD_BYTES: usize = 2048;

/// Start of a CONNECT packet: Engine.IO's type for a message, then Socket.IO's packet type.
const CONNECT: &[u8] = b"40";
const DISCONNECT: &[u8] = b"41";

/// The namespaces to which a client has sent a CONNECT; see the module.
#[derive(Default)]
pub struct Asked(Mutex<Vec<AskedNamespace>>);

struct AskedNamespace {
    name: Box<[u8]>,
    /// First bytes of the namespace's CONNECT, until it gets its reply.
    connect: Option<Box<[u8]>>,
}

/// True if this packet of a client must be [recorded](ConnectTracker::record_inbound). Its first two bytes are enough
/// to decide.
pub fn matters(head: &[u8]) -> bool {
    head.starts_with(CONNECT) || head.starts_with(DISCONNECT)
}

/// The start of a packet that `record_inbound` needs.
pub fn head(packet: &[u8]) -> &[u8] {
    &packet[..packet.len().min(HEAD_BYTES)]
}

impl Asked {
    /// Records a packet from the client. `head` is the whole packet, or the first [`HEAD_BYTES`] of a longer one. Must
    /// be called before socketioxide gets the packet. Returns false if the transport has to end.
    pub fn hear(&self, head: &[u8]) -> bool {
        let Ok(PacketHead { kind: kind @ (PacketKind::Connect | PacketKind::Disconnect), ns, .. }) =
            PacketHead::read(head)
        else {
            return true;
        };
        let mut all = self.lock();
        let known = all.iter().position(|each| *each.name == *ns);
        match (kind == PacketKind::Connect, known) {
            (true, Some(nth)) => head.len() < HEAD_BYTES && all[nth].connect.as_deref() == Some(head),
            (true, None) => {
                all.push(AskedNamespace { name: ns.into(), connect: Some(head.into()) });
                all.len() <= NAMESPACES_MAX
            }
            (false, Some(nth)) => {
                all.swap_remove(nth);
                true
            }
            (false, None) => true,
        }
    }

    /// Records a packet to the client, which may be the reply to a CONNECT.
    pub fn tell(&self, packet: &[u8]) {
        let Ok(PacketHead { kind: kind @ (PacketKind::Connect | PacketKind::Refusal), ns, .. }) =
            PacketHead::read(packet)
        else {
            return;
        };
        let mut all = self.lock();
        let Some(nth) = all.iter().position(|each| *each.name == *ns) else { return };
        match kind {
            PacketKind::Connect => all[nth].connect = None,
            _ => _ = all.swap_remove(nth),
        }
    }

    /// Removes a namespace from which the server has disconnected the client.
    pub fn ended(&self, name: &str) {
        self.lock().retain(|each| *each.name != *name.as_bytes());
    }

    /// True if a packet that begins with `head` is an event or ack for a namespace whose CONNECT is pending.
    pub fn is_early(&self, head: &[u8]) -> bool {
        match PacketHead::read(head) {
            Ok(PacketHead { kind: PacketKind::Event | PacketKind::Ack, ns, .. }) => {
                self.lock().iter().any(|each| *each.name == *ns && each.connect.is_some())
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
        self.lock().iter().any(|each| each.connect.is_none())
    }

    /// True if a CONNECT has no reply yet. `record_outbound` needs to be called only then.
    pub fn awaits(&self) -> bool {
        self.lock().iter().any(|each| each.connect.is_some())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<AskedNamespace>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes the client's packets to `record_inbound`, and checks its result for each.
    fn talk(asked: &Asked, heard: &[(&str, bool)]) {
        for (packet, goes_on) in heard {
            assert_eq!(asked.hear(packet.as_bytes()), *goes_on, "{packet}");
        }
    }

    #[test]
    fn a_second_connect_ends_the_transport_once_it_says_something_else_or_the_first_was_answered() {
        let asked = Asked::default();
        talk(&asked, &[("40{\"user\":1}", true), ("40/g,", true), ("40{\"user\":1}", true), ("40{\"user\":2}", false)]);
        assert!(asked.awaits());
        asked.tell(b"42[\"40\"]");
        asked.tell(b"40{\"sid\":1}");
        assert!(asked.awaits(), "/g");
        asked.tell(b"40/g,{\"sid\":1}");
        assert!(!asked.awaits());
        talk(
            &asked,
            &[("40{\"user\":1}", false), ("40/g", false), ("40/g,x", false), ("40/,", false), ("40/gg,", true)],
        );
    }

    #[test]
    fn what_was_left_refused_or_ended_may_be_asked_for_again() {
        let asked = Asked::default();
        talk(&asked, &[("40/g,", true)]);
        asked.tell(b"40/g,{}");
        talk(&asked, &[("41/g,", true), ("40/g,1", true), ("41/g", true), ("41/other", true), ("40/g,2", true)]);
        asked.tell(b"44/g,{\"message\":\"unauthorized\"}");
        talk(&asked, &[("40/g,3", true)]);
        asked.tell(b"40/g,{}");
        asked.ended("/g");
        talk(&asked, &[("40/g,4", true), ("40/g,5", false)]);
    }

    #[test]
    fn an_event_is_early_until_its_namespace_has_answered() {
        let asked = Asked::default();
        let early =
            [&b"42[\"join\",\"r\"]"[..], b"4217[\"join\"]", b"431[]", b"451-[{}]", b"42/g,1[\"a\"]", b"452-/g,[]"];
        let is_early = |packet: &&&[u8]| asked.is_early(packet);
        assert_eq!(early.iter().filter(is_early).count(), 0, "without a CONNECT, socketioxide decides");
        talk(&asked, &[("40", true), ("40/g,{}", true)]);
        assert_eq!(early.iter().filter(is_early).count(), 6);
        assert!(
            [&b"3"[..], b"40", b"41", b"42/other,[]", b"2probe", b"b4A"].iter().all(|packet| !asked.is_early(packet))
        );
        asked.tell(b"40{\"sid\":1}");
        assert_eq!(early.iter().filter(is_early).count(), 2, "/g has no reply yet");
        asked.tell(b"44/g,{}");
        assert_eq!(early.iter().filter(is_early).count(), 0);
    }

    #[test]
    fn heads_that_are_cut_off_are_not_the_same() {
        let asked = Asked::default();
        let long = vec![b'4'; HEAD_BYTES - 2];
        let connect = [CONNECT, &long].concat();
        assert!(asked.hear(&connect));
        assert!(!asked.hear(&connect));
    }

    #[test]
    fn namespaces_are_bounded() {
        let asked = Asked::default();
        for n in 0..NAMESPACES_MAX {
            assert!(asked.hear(format!("40/{n},").as_bytes()));
        }
        assert!(!asked.hear(b"40/one-more,"));
    }
}
