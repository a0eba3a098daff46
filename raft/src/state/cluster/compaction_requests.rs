//! Requests for a *compaction*, which erases deleted content from the nodes' files, and the deletions waiting for one.
//! They are replicated, so that a node that was down compacts when it returns, and no restart forgets a deletion.

use crate::{
    command::{Position, Refusal, Reply, Stamp},
    keys, level,
    state::State,
};

impl State {
    /// Position of the last compaction request; zero before the first.
    pub fn requested_compaction(&self) -> Position {
        self.get_row(&keys::meta_row_key("compaction")).unwrap_or_default()
    }

    /// Time of day of the first deletion since that request.
    pub fn first_uncompacted_deletion(&self) -> Option<Stamp> {
        self.get_row(&keys::meta_row_key("uncompacted"))
    }

    pub(in crate::state) fn record_uncompacted_deletion(&mut self) {
        let key = keys::meta_row_key("uncompacted");
        if self.cluster_supports(level::COMPACTION) && !self.kv.has(&key) {
            self.put_new_row(key, &self.time());
        }
    }

    pub(in crate::state) fn request_compaction(&mut self) -> Result<Reply, Refusal> {
        self.kv.delete(&keys::meta_row_key("uncompacted"));
        self.put_row(keys::meta_row_key("compaction"), &self.position());
        self.record_compaction_in_outbox();
        Ok(Reply::Done)
    }
}
