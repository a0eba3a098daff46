//! Parses the head of a Socket.IO packet: its type, attachment count and namespace.
//!
//! ```text
//! 452-/g,7["hi",…]
//! 4                   Engine.IO: a message
//!  5                  Socket.IO: an event with attachments
//!   2-                two of them
//!     /g,             the namespace, omitted for "/"
//!        7["hi",…]    the ack id, and the arguments
//! ```

/// A packet's type. On the wire, events and acks with attachments use separate digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketKind {
    Connect,
    Disconnect,
    Event,
    Ack,
    ConnectError,
}

#[derive(Debug, PartialEq, Eq)]
pub struct SocketIoPacketHead<'a> {
    pub kind: PacketKind,
    pub attachments: usize,
    /// As in socketioxide, the namespace ends at a comma or at the end of the packet.
    pub ns: &'a [u8],
    /// Bytes after the head. `None` if the packet ends within its namespace.
    pub rest: Option<&'a [u8]>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum PacketHeadError {
    /// The bytes end before the namespace.
    Incomplete,
    NotSocketIo,
}

/// True if a packet, or the start of one, is an ack.
pub fn is_ack_packet(packet: &[u8]) -> bool {
    SocketIoPacketHead::read(packet).is_ok_and(|head| head.kind == PacketKind::Ack)
}

/// True if the start of a client's text packet shows that it is neither Socket.IO nor an Engine.IO close, ping, pong or
/// upgrade.
pub(crate) fn is_foreign_packet(packet: &[u8]) -> bool {
    let is_engineio_control = matches!(packet, [b'1' | b'2' | b'3' | b'5', ..]);
    !is_engineio_control && SocketIoPacketHead::read(packet) == Err(PacketHeadError::NotSocketIo)
}

impl<'a> SocketIoPacketHead<'a> {
    /// Parses the head from a whole packet or a prefix of one.
    pub fn read(packet: &'a [u8]) -> Result<Self, PacketHeadError> {
        let (kind, rest) = match packet {
            [] | [b'4'] => return Err(PacketHeadError::Incomplete),
            [b'4', kind, rest @ ..] => (*kind, rest),
            _ => return Err(PacketHeadError::NotSocketIo),
        };
        let (kind, has_attachments) = match kind {
            b'0' => (PacketKind::Connect, false),
            b'1' => (PacketKind::Disconnect, false),
            b'2' => (PacketKind::Event, false),
            b'3' => (PacketKind::Ack, false),
            b'4' => (PacketKind::ConnectError, false),
            b'5' => (PacketKind::Event, true),
            b'6' => (PacketKind::Ack, true),
            _ => return Err(PacketHeadError::NotSocketIo),
        };
        let (attachments, rest) = if has_attachments { parse_attachment_count(rest)? } else { (0, rest) };
        let (ns, rest) = match rest {
            [b'/', ..] => match rest.iter().position(|byte| *byte == b',') {
                Some(comma) => (&rest[..comma], Some(&rest[comma + 1..])),
                None => (rest, None),
            },
            _ => (&b"/"[..], Some(rest)),
        };
        Ok(Self { kind, attachments, ns, rest })
    }
}

fn parse_attachment_count(rest: &[u8]) -> Result<(usize, &[u8]), PacketHeadError> {
    let digits = rest.iter().position(|byte| !byte.is_ascii_digit()).ok_or(PacketHeadError::Incomplete)?;
    let number = std::str::from_utf8(&rest[..digits]).ok().and_then(|digits| digits.parse().ok());
    match (number, rest[digits]) {
        (Some(number), b'-') => Ok((number, &rest[digits + 1..])),
        _ => Err(PacketHeadError::NotSocketIo),
    }
}

/// Formats a namespace as it appears in a packet: nothing for `/`, otherwise its name and a comma.
pub struct NamespacePrefix<'a>(pub &'a str);

impl NamespacePrefix<'_> {
    pub fn len(&self) -> usize {
        if self.0 == "/" { 0 } else { self.0.len() + 1 }
    }
}

impl std::fmt::Display for NamespacePrefix<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            "/" => Ok(()),
            ns => write!(f, "{ns},"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_head_is_read() {
        let head = |packet: &'static str| SocketIoPacketHead::read(packet.as_bytes());
        let ok = |kind, attachments, ns: &'static str, rest: Option<&'static str>| {
            Ok(SocketIoPacketHead { kind, attachments, ns: ns.as_bytes(), rest: rest.map(str::as_bytes) })
        };
        assert_eq!(head("452-/g,7[\"hi\"]"), ok(PacketKind::Event, 2, "/g", Some("7[\"hi\"]")));
        assert_eq!(head("42[\"/g,\"]"), ok(PacketKind::Event, 0, "/", Some("[\"/g,\"]")));
        assert_eq!(head("461-7[]"), ok(PacketKind::Ack, 1, "/", Some("7[]")));
        assert_eq!(head("40"), ok(PacketKind::Connect, 0, "/", Some("")));
        assert_eq!(head("41/g"), ok(PacketKind::Disconnect, 0, "/g", None));
        assert_eq!(head("44/g,{}"), ok(PacketKind::ConnectError, 0, "/g", Some("{}")));
    }

    #[test]
    fn incomplete_head_is_distinguished_from_invalid_head() {
        for short in ["", "4", "45", "4512"] {
            assert_eq!(SocketIoPacketHead::read(short.as_bytes()), Err(PacketHeadError::Incomplete), "{short}");
        }
        for other in ["2", "b4A", "47", "45-[]", "451[]", "4599999999999999999999-[]"] {
            assert_eq!(SocketIoPacketHead::read(other.as_bytes()), Err(PacketHeadError::NotSocketIo), "{other}");
        }
    }
}
