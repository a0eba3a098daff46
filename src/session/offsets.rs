//! Encodes *offsets*, the strings that tell a client its position in the log, and the events that carry them.
//!
//! A stock client remembers the last argument of each event if that is a string, and sends it back when it reconnects.

use std::sync::{Arc, OnceLock};

use moim_raft::command::{Broadcast, Position};

use crate::socketio::EncodedEvent;

#[derive(Clone)]
pub struct EventEncodings {
    /// For clients that support recovery. It ends in the offset if the event is in the log, and otherwise never in a
    /// string.
    pub with_offset: EncodedEvent,
    /// For all other clients.
    pub plain: EncodedEvent,
}

impl From<EncodedEvent> for EventEncodings {
    /// Uses one encoding for all clients, whether they recover or not.
    fn from(event: EncodedEvent) -> Self {
        Self { with_offset: event.clone(), plain: event }
    }
}

/// Encodes each event once for all of its recipients. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct EventEncoder {
    /// Prefix of all offsets: `m1.`, four characters of the cluster id, and a dot.
    prefix: Arc<OnceLock<String>>,
}

impl EventEncoder {
    /// Sets the cluster id that prefixes all offsets. Call it once, before any seat exists: events encoded earlier
    /// reach nobody.
    pub fn set_cluster_id(&self, cluster: &str) {
        let tag: String = cluster.chars().chain("----".chars()).take(4).collect();
        // An error means that the id is already set. It is the same, because a node never changes clusters.
        _ = self.prefix.set(format!("m1.{tag}."));
    }

    /// The offset that a client sends back to receive everything after `position`.
    pub fn offset(&self, position: Position) -> String {
        format!("{}{position}", self.offset_prefix())
    }

    /// The position in an offset issued by this cluster, or `None` for any other text.
    pub fn position(&self, offset: &str) -> Option<Position> {
        offset.strip_prefix(self.offset_prefix())?.parse().ok()
    }

    fn offset_prefix(&self) -> &str {
        self.prefix.get().map_or("m1.----.", String::as_str)
    }

    /// Encodes a stored broadcast from a handler or a worker.
    pub fn encode_broadcast(&self, position: Position, broadcast: &Broadcast) -> EventEncodings {
        let encode = |offset| EncodedEvent::broadcast(&broadcast.json, &broadcast.attachments, offset);
        EventEncodings { with_offset: encode(Some(&self.offset(position))), plain: encode(None) }
    }

    /// Encodes an event that only advances a client's offset. Without it, a client that is excluded from all of a
    /// room's broadcasts could not recover once they are trimmed, and a replay would repeat presence events.
    pub fn encode_offset_only(&self, position: Position) -> EventEncodings {
        EncodedEvent::broadcast(r#"["moim:offset"]"#, &[], Some(&self.offset(position))).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_of_other_clusters_are_rejected() {
        let encoder = EventEncoder::default();
        encoder.set_cluster_id("ab3dxyz");
        assert_eq!(encoder.offset(Position(812)), "m1.ab3d.000000000mk");
        assert_eq!(encoder.position("m1.ab3d.000000000mk"), Some(Position(812)));
        for foreign in ["m1.zzzz.000000000mk", "m1.ab3d.mk", "m1.ab3d.", "000000000mk", "", "m1.ab3d.000000000mk "] {
            assert_eq!(encoder.position(foreign), None, "{foreign:?}");
        }
    }
}
