//! Offsets: the text that tells a client how far it is in the log, and the events that carry one.
//!
//! A stock client remembers the last argument of each event if that is a string, and sends it back when it reconnects.

use std::sync::{Arc, OnceLock};

use moim_raft::command::{Broadcast, Position};

use crate::socketio::EncodedEvent;

/// An event in its two encodings for sockets.
#[derive(Clone)]
pub struct EventEncodings {
    /// The encoding for clients that can recover. It ends in the offset if the event is in the log, and never in a string
    /// otherwise.
    pub with_offset: EncodedEvent,
    /// The encoding for all other clients.
    pub plain: EncodedEvent,
}

impl From<EncodedEvent> for EventEncodings {
    /// Uses one encoding for all clients, whether they recover or not.
    fn from(event: EncodedEvent) -> Self {
        Self { with_offset: event.clone(), plain: event }
    }
}

/// Encodes events once for all sockets that get them. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct EventEncoder {
    /// Prefix of all offsets: `m1.`, four characters of the cluster id, and a dot.
    prefix: Arc<OnceLock<String>>,
}

impl EventEncoder {
    /// Sets the cluster id, from which the prefix of all offsets is made. Call it once, before there is a seat: events
    /// that are encoded earlier reach nobody.
    pub fn set_cluster_id(&self, cluster: &str) {
        let tag: String = cluster.chars().chain("----".chars()).take(4).collect();
        // An error means that the id is already set, and to the same value, because a node never changes to another
        // cluster.
        _ = self.prefix.set(format!("m1.{tag}."));
    }

    /// Offset that a client sends back to get everything after `position`.
    pub fn offset(&self, position: Position) -> String {
        format!("{}{position}", self.offset_prefix())
    }

    /// The position in an offset that this cluster gave; `None` for any other text.
    pub fn position(&self, offset: &str) -> Option<Position> {
        offset.strip_prefix(self.offset_prefix())?.parse().ok()
    }

    fn offset_prefix(&self) -> &str {
        self.prefix.get().map_or("m1.----.", String::as_str)
    }

    /// Encodes a stored broadcast of a handler or a worker.
    pub fn encode_broadcast(&self, position: Position, broadcast: &Broadcast) -> EventEncodings {
        let encode = |offset| EncodedEvent::broadcast(&broadcast.json, &broadcast.attachments, offset);
        EventEncodings { with_offset: encode(Some(&self.offset(position))), plain: encode(None) }
    }

    /// Encodes an event that only moves a client's offset. A client that is left out of all broadcasts of a room could
    /// otherwise not recover once they are trimmed, and a replay would repeat the presence events that it has.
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
