//! Encodes the cluster's events as JSON, for `/v1/events` and the webhook.

use moim_raft::{
    NodeId, Store,
    command::{
        ClusterEvent, ClusterEventKind as Kind, MemberRoom, MessageChange, Reactions, ReadMark, RoomEntry,
        RoomEntryBody, UnseatReason,
    },
};
use serde_json::json;

use super::server_events::{self, BackendMetadata};

/// The data of the `gap` event.
pub const GAP_JSON: &str = r#"{"why":"events between the last one and the next are not kept any more"}"#;

/// Encodes events using the nodes' current names.
pub struct ClusterEventEncoder {
    store: Store,
}

impl ClusterEventEncoder {
    pub fn new(store: &Store) -> Self {
        Self { store: store.clone() }
    }

    fn node_name(&self, id: NodeId) -> String {
        let node = self.store.read(|state| state.node(id)).filter(|node| !node.removed);
        node.map_or_else(|| id.to_string(), |node| node.info.name)
    }

    /// The event's data. Messages and their changes look as they do for clients, with the namespace added in front. A
    /// conversation's users and the origin go under `moim`, because a client can send a field with any other name.
    pub fn json(&self, event: &ClusterEvent) -> String {
        self.kind_json(event, &event.kind, BackendMetadata { direct: event.direct.as_deref(), by: None })
    }

    /// Arms that encode a message or its change return complete JSON. The others get `at` and `moim` added at the end.
    fn kind_json(&self, event: &ClusterEvent, kind: &Kind, metadata: BackendMetadata) -> String {
        let ClusterEvent { position, at, .. } = event;
        let node_name = |node: &NodeId| self.node_name(*node);
        let message_json = |ns, room, entry, reactions: &Reactions| {
            server_events::encode_message(Some(ns), metadata, room, entry, reactions).to_string()
        };
        let with_common_fields = |mut data: serde_json::Value| {
            data["at"] = json!(at);
            if !metadata.is_empty() {
                data["moim"] = json!(metadata);
            }
            data.to_string()
        };

        let data = match kind {
            Kind::ByOperator(kind) => {
                return self.kind_json(event, kind, BackendMetadata { by: Some("operator"), ..metadata });
            }
            Kind::Entry { ns, room, entry } if entry.what.message().is_some() => {
                return message_json(ns, room, entry, &Reactions::default());
            }
            Kind::Changed { ns, room, change } => match &**change {
                MessageChange::Edited { message: entry, reactions } => return message_json(ns, room, entry, reactions),
                MessageChange::Reacted { .. } => {
                    // The two objects are joined as text, so that the emojis keep their order.
                    let head = with_common_fields(json!({ "ns": ns }));
                    let with_own_reactions = false;
                    let (_, body) = server_events::message_change_event(room, change, with_own_reactions);
                    let head_without_closing_brace = &head[..head.len() - 1];
                    let body_without_opening_brace = &body.get()[1..];
                    return format!("{head_without_closing_brace},{body_without_opening_brace}");
                }
            },
            Kind::Membership { ns, user, room: MemberRoom::Conversation { room, with }, id, .. } => {
                json!({ "ns": ns, "room": room, "user": user, "id": id.to_string(), "with": with })
            }
            Kind::Entry { ns, room, entry: RoomEntry { what: RoomEntryBody::Deleted { message }, .. } } => {
                json!({ "ns": ns, "room": room, "id": message.to_string() })
            }
            Kind::Membership { ns, user, room: MemberRoom::Ordinary { room, .. }, id, .. }
            | Kind::Entry { ns, room, entry: RoomEntry { position: id, user, .. } }
            | Kind::Read(ReadMark { ns, user, room, message: id }) => {
                json!({ "ns": ns, "room": room, "user": user, "id": id.to_string() })
            }
            Kind::Blocked { ns, user, other, removed } => {
                json!({ "ns": ns, "user": user, "other": other, "removed": removed })
            }
            Kind::Online { ns, user } => json!({ "ns": ns, "user": user }),
            Kind::Offline { ns, user, since } => {
                json!({ "ns": ns, "user": user, "since": since.to_string(), "until": position.to_string() })
            }
            Kind::Muted { ns, room, user, mute } => json!({ "ns": ns, "room": room, "user": user, "muted": mute }),
            Kind::ProfileChanged { ns, user } => json!({ "ns": ns, "user": user }),
            Kind::RoomDeleted { ns, room } | Kind::RoomChanged { ns, room } => json!({ "ns": ns, "room": room }),
            Kind::UserDeleted(user) => json!({ "user": user }),
            Kind::Attached { ns, user, sid, node, resumed, gap_ms } => {
                let mut data = json!({ "ns": ns, "user": user, "sid": sid, "node": node_name(node) });
                if *resumed {
                    data["gap_ms"] = json!(gap_ms);
                }
                data
            }
            Kind::Detached { ns, user, sid, why } => match session_closed_by(*why) {
                Some(by) => json!({ "ns": ns, "user": user, "sid": sid, "by": by }),
                None => json!({ "ns": ns, "user": user, "sid": sid }),
            },
            Kind::Up(node) | Kind::Down(node) | Kind::Draining(node, _) => json!({ "node": node_name(node) }),
            Kind::Leader { term, node } => json!({ "node": node.as_ref().map(node_name), "term": term }),
        };
        with_common_fields(data)
    }
}

/// Who closed a session, for the `by` field. `None` if it was not closed.
fn session_closed_by(why: UnseatReason) -> Option<&'static str> {
    match why {
        UnseatReason::Closed => Some("client"),
        UnseatReason::Disconnected => Some("operator"),
        UnseatReason::Evicted => Some("server"),
        UnseatReason::Lost | UnseatReason::Resumed | UnseatReason::Expired => None,
    }
}
