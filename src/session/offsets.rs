//! Encodes *offsets*, the strings that tell a client its position in the log, and the events that carry them.
//!
//! A stock client remembers the last argument of each event if that is a string, and sends it back when it reconnects.
//!
//! An offset is `m1.`, four characters of the cluster id, a dot and the position. It is *marked*, by `p1.` instead of
//! `m1.`, if the node was deferring presence changes, so that the client may lack some from before that position. The
//! client carries the mark to its next node, which could not learn this from one that has crashed.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use moim_raft::command::{Broadcast, Position};

use crate::socketio::EncodedEvent;

const PLAIN_PREFIX: &str = "m1.";
const MARKED_PREFIX: &str = "p1.";

#[derive(Clone)]
pub struct EventEncodings {
    /// For clients that support recovery. If it ends in a string, that is the offset, or a `moim:offset` follows.
    pub with_offset: EncodedEvent,
    /// For all other clients.
    pub plain: EncodedEvent,
}

impl EventEncodings {
    /// Encodes an emit's `["name", args…]`. It has no offset, so a final string is followed by `null` for the clients that
    /// would mistake it for one.
    pub(crate) fn of_emit(json: &str) -> Self {
        let plain = EncodedEvent::from_array(json);
        Self { with_offset: plain.with_trailing_null().unwrap_or_else(|| plain.clone()), plain }
    }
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
    /// Four characters of the cluster id, and a dot.
    cluster_tag: Arc<OnceLock<String>>,
    is_presence_deferred: Arc<AtomicBool>,
}

impl EventEncoder {
    /// Sets the cluster id that prefixes all offsets. Call it once, before any seat exists: events encoded earlier
    /// reach nobody.
    pub fn set_cluster_id(&self, cluster: &str) {
        let tag: String = cluster.chars().chain("----".chars()).take(4).collect();
        // An error means that the id is already set. It is the same, because a node never changes clusters.
        _ = self.cluster_tag.set(format!("{tag}."));
    }

    /// An encoder for the same cluster, whose [`Self::set_presence_deferred`] does not affect this one.
    pub(crate) fn with_separate_mark(&self) -> Self {
        Self { cluster_tag: self.cluster_tag.clone(), is_presence_deferred: Arc::default() }
    }

    pub(crate) fn set_presence_deferred(&self, is_deferred: bool) {
        self.is_presence_deferred.store(is_deferred, Relaxed);
    }

    /// The offset that a client sends back to receive everything after `position`.
    pub fn offset(&self, position: Position) -> String {
        let prefix = if self.is_presence_deferred.load(Relaxed) { MARKED_PREFIX } else { PLAIN_PREFIX };
        format!("{prefix}{}{position}", self.cluster_tag())
    }

    /// The position in an offset issued by this cluster, or `None` for any other text.
    pub fn position(&self, offset: &str) -> Option<Position> {
        let unprefixed = offset.strip_prefix(PLAIN_PREFIX).or_else(|| offset.strip_prefix(MARKED_PREFIX))?;
        unprefixed.strip_prefix(self.cluster_tag())?.parse().ok()
    }

    fn cluster_tag(&self) -> &str {
        self.cluster_tag.get().map_or("----.", String::as_str)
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

/// True if a client with this offset may lack presence changes from before its position.
pub(crate) fn is_marked(offset: &str) -> bool {
    offset.starts_with(MARKED_PREFIX)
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
        let deferring = encoder.with_separate_mark();
        deferring.set_presence_deferred(true);
        assert_eq!([&deferring, &encoder].map(|each| is_marked(&each.offset(Position(812)))), [true, false]);
        assert_eq!(encoder.position(&deferring.offset(Position(812))), Some(Position(812)));
        for foreign in ["m1.zzzz.000000000mk", "m1.ab3d.mk", "m1.ab3d.", "000000000mk", "", "m1.ab3d.000000000mk "] {
            assert_eq!(encoder.position(foreign), None, "{foreign:?}");
        }
    }
}
