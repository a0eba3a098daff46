//! Notices, requests and responses that nodes send each other above the store.
//!
//! bincode is not self-describing, so structs never change and enums only grow at the end. A value that must evolve is
//! sent as [`JsonText`]. The types are defined here so that a library update cannot change the format.

use std::net::IpAddr;

use bytes::Bytes;
use moim_raft::{
    NodeId,
    command::{Namespace, Position, Room, SessionEpoch},
    events::{BackfillPage, EventScope},
};
use serde::{Deserialize, Serialize};
use socketioxide::{AckError, SocketError};
use socketioxide_core::{
    Value,
    packet::{Packet, PacketData},
};

use super::{JsonText, PeerSendError};

/// A one-way message on the bus. A node ignores any that it does not know.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerNotice {
    /// An event for sockets in socketioxide's rooms.
    Broadcast { ns: String, to: SocketSelection, volatile: bool, event: PeerEvent },
    /// An event for the receivers in a chat room.
    Volatile(VolatileRoomEvent),
    /// A node's settings that control which clients it admits, as name-value pairs.
    Access { node: String, settings: Vec<(String, String)> },
}

/// A request to another node, which responds with [`PeerResponse::Unknown`] if it does not know it. Add new requests to
/// `peer::extension` instead.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerRequest {
    Join {
        ns: String,
        to: SocketSelection,
        rooms: Vec<String>,
    },
    Leave {
        ns: String,
        to: SocketSelection,
        rooms: Vec<String>,
    },
    Disconnect {
        ns: String,
        to: SocketSelection,
    },
    Rooms {
        ns: String,
        to: SocketSelection,
    },
    Sockets {
        ns: String,
        to: SocketSelection,
    },
    /// Emit this event, and collect the acks until the timeout.
    Gather {
        ns: String,
        to: SocketSelection,
        event: PeerEvent,
        timeout_ms: u64,
    },
    /// Return the acks that have arrived since the last such request. `id` is from [`PeerResponse::Gathering`].
    Acks {
        id: u64,
    },
    /// Report whether clients can connect to this namespace.
    Serves {
        ns: String,
    },
    /// An event for the application on this node. The data is JSON.
    ServerSide {
        event: String,
        data: String,
    },
    /// Respond when the disconnect handlers of this session's earlier sockets have returned.
    EndedBefore(SessionEpoch),
    /// Describe the sockets that have these public sids.
    Describe {
        ns: String,
        sids: Vec<String>,
    },
    /// Describe this node.
    About,
    /// Report this session's kind of transport.
    Transport(SessionEpoch),
    Drain {
        force: bool,
    },
    Undrain,
    /// Transfer the leadership to `to`, or else to any other voter.
    HandOver {
        to: Option<NodeId>,
    },
    /// Send an operator's event to the sockets of this node.
    Emit(JsonText),
    Upgrade,
    /// Check the settings that this node would restart with.
    Check,
    /// Return the newest events up to this position.
    Events {
        scope: EventScope,
        upto: Position,
    },
    /// Report whether this node has a webhook batch in flight.
    WebhookInFlight,
    /// Like `Check`, and report what a restart or an upgrade in place would change.
    Plan {
        in_place: bool,
    },
    /// Respond once this node has played the log to its sockets up to this position.
    AwaitPlay(Position),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerResponse {
    /// This version does not know the request, or the node has no capacity for it.
    Unknown,
    Done,
    Rooms(Vec<String>),
    Sockets(Vec<String>),
    /// The sockets whose acks are pending.
    Gathering {
        id: u64,
        sids: Vec<String>,
    },
    /// Acks that have arrived. `more` is true if others are still pending.
    Acks {
        acks: Vec<(String, AckOutcome)>,
        more: bool,
    },
    Serves(bool),
    /// The handler's result, in JSON. `None` if the handler did not accept the event.
    ServerSide(Option<String>),
    Described(Vec<SocketDescription>),
    About(JsonText),
    Transport(Option<String>),
    /// The request would not be safe, for this reason.
    Refused(String),
    /// The request cannot be carried out now, for this reason.
    Unavailable(String),
    Emitted {
        sockets: usize,
    },
    /// The node must be restarted rather than upgraded in place, for this reason.
    NeedsRestart(String),
    /// `None` if the node has not applied the requested position.
    Events(Option<BackfillPage>),
    WebhookInFlight(bool),
    Plan(JsonText),
}

/// A socket, as seen by handlers on other nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SocketDescription {
    pub sid: String,
    pub user: String,
    pub address: IpAddr,
    pub rooms: Vec<String>,
    /// A JSON object.
    pub data: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SocketSelection {
    pub rooms: Vec<String>,
    pub except: Vec<String>,
    /// Selects all sockets in the namespace, if no rooms are named.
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

/// A chat event that may be lost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolatileRoomEvent {
    pub ns: Namespace,
    pub room: Room,
    pub name: String,
    /// One JSON value that is not a string.
    pub body: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AckOutcome {
    Data(PeerEvent),
    TimedOut,
    Gone,
}

impl PeerEvent {
    /// # Errors
    /// If the packet is not an event in Socket.IO's common encoding, the only encoding that moim uses.
    pub fn from_packet(packet: &Packet) -> Result<Self, PeerSendError> {
        match &packet.inner {
            PacketData::Event(value, _) | PacketData::BinaryEvent(value, _) => Self::from_value(value),
            _ => Err(PeerSendError("it is not an event".to_owned())),
        }
    }

    fn from_value(value: &Value) -> Result<Self, PeerSendError> {
        match value {
            Value::Str(json, attachments) => {
                Ok(Self { json: json.to_string(), attachments: attachments.iter().flatten().cloned().collect() })
            }
            Value::Bytes(_) => Err(PeerSendError("it is in another encoding".to_owned())),
        }
    }

    pub fn into_value(self) -> Value {
        let attachments = (!self.attachments.is_empty()).then(|| self.attachments.into());
        Value::Str(self.json.into(), attachments)
    }

    pub fn into_packet(self, ns: String) -> Packet {
        Packet::event(ns, self.into_value())
    }
}

impl From<Result<Value, AckError>> for AckOutcome {
    fn from(result: Result<Value, AckError>) -> Self {
        match result {
            Ok(value) => PeerEvent::from_value(&value).map_or(Self::Gone, Self::Data),
            Err(AckError::Timeout) => Self::TimedOut,
            Err(_) => Self::Gone,
        }
    }
}

impl From<AckOutcome> for Result<Value, AckError> {
    fn from(acked: AckOutcome) -> Self {
        match acked {
            AckOutcome::Data(data) => Ok(data.into_value()),
            AckOutcome::TimedOut => Err(AckError::Timeout),
            AckOutcome::Gone => Err(AckError::Socket(SocketError::Closed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::encode_peer_message;

    fn encode_as_hex(message: &impl Serialize) -> String {
        encode_peer_message(message).unwrap().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn sample_selection() -> SocketSelection {
        SocketSelection { rooms: vec!["r".into()], except: vec!["e".into()], all: true, one: None }
    }

    /// Nodes of version 1 send these bytes, so they may not change.
    #[test]
    fn adapter_messages_keep_their_bytes() {
        let event = PeerEvent { json: r#"["a",1]"#.into(), attachments: vec![Bytes::from_static(&[7])] };
        let broadcast =
            PeerNotice::Broadcast { ns: "/".into(), to: sample_selection(), volatile: true, event: event.clone() };
        assert_eq!(encode_as_hex(&broadcast), "0100012f010172010165010001075b2261222c315d010107");

        let gather = PeerRequest::Gather { ns: "/".into(), to: sample_selection(), event, timeout_ms: 5000 };
        assert_eq!(encode_as_hex(&gather), "0105012f0101720101650100075b2261222c315d010107fb1388");
        assert_eq!(encode_as_hex(&PeerRequest::Acks { id: 9 }), "010609");
        assert_eq!(encode_as_hex(&PeerRequest::Serves { ns: "/a".into() }), "0107022f61");
        assert_eq!(encode_as_hex(&PeerRequest::ServerSide { event: "a".into(), data: "1".into() }), "010801610131");
        assert_eq!(encode_as_hex(&PeerRequest::Describe { ns: "/".into(), sids: vec!["s".into()] }), "010a012f010173");

        let sid = "s".into();
        let user = "u".into();
        let data = "{}".into();
        let socket = SocketDescription { sid, user, address: [127, 0, 0, 1].into(), rooms: vec!["r".into()], data };
        assert_eq!(encode_as_hex(&PeerResponse::Described(vec![socket])), "01080101730175007f000001010172027b7d");
        assert_eq!(encode_as_hex(&PeerResponse::Serves(true)), "010601");
        assert_eq!(encode_as_hex(&PeerResponse::ServerSide(Some("1".into()))), "0107010131");
        assert_eq!(encode_as_hex(&PeerResponse::Gathering { id: 9, sids: vec!["s".into()] }), "010409010173");
        let acks = vec![("s".to_owned(), AckOutcome::TimedOut)];
        assert_eq!(encode_as_hex(&PeerResponse::Acks { acks, more: true }), "01050101730101");
    }

    #[test]
    fn admin_messages_keep_their_bytes() {
        assert_eq!(encode_as_hex(&PeerRequest::About), "010b");
        assert_eq!(encode_as_hex(&PeerRequest::Drain { force: true }), "010d01");
        assert_eq!(encode_as_hex(&PeerRequest::Emit(JsonText::of(&[1]))), "0110035b315d");
        assert_eq!(encode_as_hex(&PeerRequest::Check), "0112");
        assert_eq!(encode_as_hex(&PeerRequest::Plan { in_place: true }), "011501");
        assert_eq!(encode_as_hex(&PeerRequest::AwaitPlay(Position(7))), "011607");
        assert_eq!(encode_as_hex(&PeerResponse::Plan(JsonText::of(&1))), "01110131");
        assert_eq!(encode_as_hex(&PeerResponse::About(JsonText::of(&1))), "01090131");
        assert_eq!(encode_as_hex(&PeerResponse::NeedsRestart("x".into())), "010e0178");
    }
}
