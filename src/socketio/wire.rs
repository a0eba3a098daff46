//! Messages between the adapters of different nodes.
//!
//! Each is a byte with the version, then bincode. Enums grow only at their end, and structs do not change. A node
//! answers a question that it does not know with [`PeerAnswer::Unknown`], and ignores unknown news. The types belong to
//! this module, so that a new release of a library cannot change the format.

use std::net::IpAddr;

use bytes::Bytes;
use moim_raft::{
    codec,
    command::{Holder, Namespace, Room},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use socketioxide::{AckError, SocketError};
use socketioxide_core::{
    Value,
    packet::{Packet, PacketData},
};

use super::adapter::Unsendable;

/// First byte of every message. No JSON text begins with it, which tells these messages from the admin's questions.
const VERSION: u8 = 1;

/// A message on the bus, without an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum News {
    /// An event for sockets in socketioxide's rooms.
    Broadcast { ns: String, to: Selection, volatile: bool, event: PeerEvent },
    /// An event for the receivers in a room of the chat.
    Volatile(RoomEvent),
    /// Settings of a node that decide which clients are let in, by name.
    Access { node: String, settings: Vec<(String, String)> },
}

/// A question on the call lane, which has a deadline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerQuestion {
    Join {
        ns: String,
        to: Selection,
        rooms: Vec<String>,
    },
    Leave {
        ns: String,
        to: Selection,
        rooms: Vec<String>,
    },
    Disconnect {
        ns: String,
        to: Selection,
    },
    Rooms {
        ns: String,
        to: Selection,
    },
    Sockets {
        ns: String,
        to: Selection,
    },
    /// Emit this event, and gather the acks for this long.
    Gather {
        ns: String,
        to: Selection,
        event: PeerEvent,
        timeout_ms: u64,
    },
    /// Return the acks that have come since the last question.
    Acks {
        id: u64,
    },
    /// Say whether clients can connect to this namespace.
    Serves {
        ns: String,
    },
    /// An event for the team's program on this node. The data is JSON.
    ServerSide {
        event: String,
        data: String,
    },
    /// Answer when the disconnect handlers of this session's earlier sockets have returned.
    EndedBefore(Holder),
    /// Describe the sockets that have these public sids.
    Describe {
        ns: String,
        sids: Vec<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerAnswer {
    /// This version does not know the question, or has no room for it.
    Unknown,
    Done,
    Rooms(Vec<String>),
    Sockets(Vec<String>),
    /// The sockets whose acks are due.
    Gathering {
        id: u64,
        sids: Vec<String>,
    },
    /// Acks that have come. `more` are still due.
    Acks {
        acks: Vec<(String, AckOutcome)>,
        more: bool,
    },
    Serves(bool),
    /// The handler's answer, in JSON. `None` if it could not take the event.
    ServerSide(Option<String>),
    Described(Vec<SocketDescription>),
}

/// A socket, as the handlers of other nodes see it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SocketDescription {
    pub sid: String,
    pub user: String,
    pub address: IpAddr,
    pub rooms: Vec<String>,
    /// A JSON object.
    pub data: String,
}

/// Selection of sockets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Selection {
    pub rooms: Vec<String>,
    pub except: Vec<String>,
    /// True for all sockets of the namespace, if no rooms are named.
    pub all: bool,
    /// Public sid of a single socket.
    pub one: Option<String>,
}

/// An event: `["name", args…]` and its attachments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerEvent {
    pub json: String,
    pub attachments: Vec<Bytes>,
}

/// An event of the chat that may be lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RoomEvent {
    pub ns: Namespace,
    pub room: Room,
    pub name: String,
    /// One JSON value that is not a string.
    pub body: String,
}

/// Outcome of an ack.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AckOutcome {
    Data(PeerEvent),
    TimedOut,
    Gone,
}

impl PeerEvent {
    /// # Errors
    /// If the packet is not in Socket.IO's common encoding. None here is in another one.
    pub fn of(packet: &Packet) -> Result<Self, Unsendable> {
        match &packet.inner {
            PacketData::Event(value, _) | PacketData::BinaryEvent(value, _) => Self::of_value(value),
            _ => Err(Unsendable("it is no event".to_owned())),
        }
    }

    fn of_value(value: &Value) -> Result<Self, Unsendable> {
        match value {
            Value::Str(json, attachments) => {
                Ok(Self { json: json.to_string(), attachments: attachments.iter().flatten().cloned().collect() })
            }
            Value::Bytes(_) => Err(Unsendable("it is in another encoding".to_owned())),
        }
    }

    pub fn value(self) -> Value {
        let attachments = (!self.attachments.is_empty()).then(|| self.attachments.into());
        Value::Str(self.json.into(), attachments)
    }

    pub fn packet(self, ns: String) -> Packet {
        Packet::event(ns, self.value())
    }
}

impl From<Result<Value, AckError>> for AckOutcome {
    fn from(result: Result<Value, AckError>) -> Self {
        match result {
            Ok(value) => PeerEvent::of_value(&value).map_or(Self::Gone, Self::Data),
            Err(AckError::Timeout) => Self::TimedOut,
            Err(_) => Self::Gone,
        }
    }
}

impl From<AckOutcome> for Result<Value, AckError> {
    fn from(acked: AckOutcome) -> Self {
        match acked {
            AckOutcome::Data(data) => Ok(data.value()),
            AckOutcome::TimedOut => Err(AckError::Timeout),
            AckOutcome::Gone => Err(AckError::Socket(SocketError::Closed)),
        }
    }
}

/// # Errors
/// If the message is larger than any frame.
pub fn encode(message: &impl Serialize) -> Result<Bytes, Unsendable> {
    let body = codec::body(message).map_err(|e| Unsendable(e.to_string()))?;
    Ok([&[VERSION], &body[..]].concat().into())
}

/// Decodes a message. `None` if this version does not know it, or if it is damaged.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::from_body(bytes.strip_prefix(&[VERSION])?).ok()
}

/// True if these bytes are a message of an adapter, of any version.
pub fn is_adapters(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|version| (1..b' ').contains(version) && !b"\t\n\r".contains(version))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(message: &impl Serialize) -> String {
        encode(message).unwrap().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn to() -> Selection {
        Selection { rooms: vec!["r".into()], except: vec!["e".into()], all: true, one: None }
    }

    /// Nodes of version 1 send these bytes, so they may not change.
    #[test]
    fn what_is_sent_stays_as_it_is() {
        let event = PeerEvent { json: r#"["a",1]"#.into(), attachments: vec![Bytes::from_static(&[7])] };
        let broadcast = News::Broadcast { ns: "/".into(), to: to(), volatile: true, event: event.clone() };
        assert_eq!(hex(&broadcast), "0100012f010172010165010001075b2261222c315d010107");
        let gather = PeerQuestion::Gather { ns: "/".into(), to: to(), event, timeout_ms: 5000 };
        assert_eq!(hex(&gather), "0105012f01017201016501 00075b2261222c315d010107fb1388".replace(' ', ""));
        assert_eq!(hex(&PeerQuestion::Acks { id: 9 }), "010609");
        assert_eq!(hex(&PeerQuestion::Serves { ns: "/a".into() }), "0107022f61");
        assert_eq!(hex(&PeerQuestion::ServerSide { event: "a".into(), data: "1".into() }), "010801610131");
        assert_eq!(hex(&PeerQuestion::Describe { ns: "/".into(), sids: vec!["s".into()] }), "010a012f010173");
        let (sid, user, data) = ("s".into(), "u".into(), "{}".into());
        let socket = SocketDescription { sid, user, address: [127, 0, 0, 1].into(), rooms: vec!["r".into()], data };
        assert_eq!(hex(&PeerAnswer::Described(vec![socket])), "01080101730175007f000001010172027b7d");
        assert_eq!(hex(&PeerAnswer::Serves(true)), "010601");
        assert_eq!(hex(&PeerAnswer::ServerSide(Some("1".into()))), "0107010131");
        assert_eq!(hex(&PeerAnswer::Gathering { id: 9, sids: vec!["s".into()] }), "010409010173");
        let acks = vec![("s".to_owned(), AckOutcome::TimedOut)];
        assert_eq!(hex(&PeerAnswer::Acks { acks, more: true }), "0105010173".to_owned() + "0101");
    }

    #[test]
    fn what_is_not_known_is_nothing() {
        assert_eq!(decode::<PeerQuestion>(&[1, 99]), None, "a question of a later version");
        assert_eq!(decode::<PeerQuestion>(&[2, 6, 9]), None, "another format");
        assert_eq!(decode::<PeerQuestion>(&[1, 6, 9, 9]), None, "bytes too many");
        assert_eq!(decode::<PeerQuestion>(&[]), None);
        assert!(is_adapters(&[1, 99]) && is_adapters(&[2]));
        assert!(!is_adapters(b"\"about\"") && !is_adapters(b"{}") && !is_adapters(b" {}") && !is_adapters(b""));
    }
}
