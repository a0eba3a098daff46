//! Writes a checkpoint periodically, while the disk has space, so that a restart has little log to reapply.
//!
//! Two rules preserve the disk's *reserve*, the space that is set aside for backups and compactions:
//! - An idle node writes its last changes too. Otherwise they would need the reserve if the disk filled later.
//! - A full disk gets no periodic checkpoint. Even a deletion takes space in the journal or in sled, whose files shrink
//!   only in a compaction. The log holds the changes meanwhile.

use std::time::Duration;

use super::Store;
use crate::{error::Result, tick::next_tick};

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(4);

impl Store {
    pub(super) async fn run_periodic_checkpoints(self) {
        loop {
            next_tick(CHECKPOINT_INTERVAL).await;
            if let Err(e) = self.checkpoint_if_it_fits().await {
                tracing::debug!("a periodic checkpoint was skipped: {}", e.why());
            }
        }
    }

    async fn checkpoint_if_it_fits(&self) -> Result<()> {
        let space = self.0.consensus.space.clone();
        self.0.tasks.run_blocking(move || space.check_space_for_checkpoint()).await?;
        self.0.consensus.run_machine_job(|machine| machine.checkpoint_unless_busy()).await
    }
}
