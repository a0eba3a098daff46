//! Requests for a *compaction*, which erases deleted content from the nodes' files, and the deletions waiting for one.
//! They are replicated, so that a node that was down compacts when it returns, and no restart forgets a deletion.

use crate::{
    command::{DeletionKind, Position, Refusal, Reply, Stamp},
    keys, level,
    state::State,
};

impl DeletionKind {
    /// The `meta` row with the time of the first such deletion that waits for a compaction.
    pub(crate) const fn row_name(self) -> &'static str {
        match self {
            Self::Erasure => "uncompacted",
            Self::Routine => "uncompacted_routine",
        }
    }
}

impl State {
    /// Position of the last compaction request; zero before the first.
    pub fn requested_compaction(&self) -> Position {
        self.get_row(&keys::meta_row_key("compaction")).unwrap_or_default()
    }

    /// Time of day of the first deletion of this kind since that request. Below level 23, each counts as an erasure.
    pub fn first_uncompacted(&self, kind: DeletionKind) -> Option<Stamp> {
        self.get_row(&keys::meta_row_key(kind.row_name()))
    }

    pub(in crate::state) fn record_uncompacted(&mut self, kind: DeletionKind) {
        let kind = if self.cluster_supports(level::SEPARATE_ERASURES) { kind } else { DeletionKind::Erasure };
        let key = keys::meta_row_key(kind.row_name());
        if self.cluster_supports(level::COMPACTION) && !self.kv.has(&key) {
            self.put_new_row(key, &self.time());
        }
    }

    pub(in crate::state) fn request_compaction(&mut self) -> Result<Reply, Refusal> {
        for kind in DeletionKind::ALL {
            self.kv.delete(&keys::meta_row_key(kind.row_name()));
        }
        self.put_row(keys::meta_row_key("compaction"), &self.position());
        self.record_compaction_in_outbox();
        Ok(Reply::Done)
    }
}
