//! Snapshots on request. Otherwise `retention` decides when one is due.

use std::{future, path::PathBuf, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, timeout_at};

use super::Store;
use crate::{
    disk::check_free_space,
    error::{Error, Result},
};

/// Timeout of the wait for a snapshot. Writing continues after it.
const SNAPSHOT_WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before the trigger is retried. Raft ignores it while it writes another snapshot, which may be too old.
const SNAPSHOT_TRIGGER_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Store {
    /// `Unavailable` if the disk lacks space for a new snapshot, which takes about as much as the newest one and the
    /// log after it.
    fn check_snapshot_space(&self) -> Result<()> {
        let newest = self.0.snapshots.newest_header();
        let index = newest.as_ref().and_then(|(_, point)| point.index()).unwrap_or_default();
        let bytes = newest.and_then(|(path, _)| path.metadata().ok()).map_or(0, |file| file.len());
        check_free_space(self.0.snapshots.dir(), bytes + self.0.log.bytes_after(index))
    }

    /// Writes a snapshot of everything that this node has applied, for a backup. Returns its file.
    pub(crate) async fn snapshot_for_backup(&self) -> Result<PathBuf> {
        self.check_snapshot_space()?;
        let requested = self.0.consensus.raft.with_state_machine(|machine| Box::pin(future::ready(machine.snapshot())));
        let (snapshot, _) = requested.await.map_err(Error::unavailable)?.await?;
        Ok(snapshot)
    }

    /// Writes a snapshot of at least everything that this node has applied. Returns the snapshot's last index and its size
    /// in bytes.
    ///
    /// # Errors
    /// `Unavailable` if the disk lacks space for it, or on a timeout.
    pub fn snapshot(&self) -> BoxFuture<'_, Result<(u64, u64)>> {
        async move {
            let wanted = self.read_at(|_, applied| applied);
            let newest = || {
                let (path, point) = self.0.snapshots.newest_header()?;
                Some((point.index()?, path.metadata().ok()?.len()))
            };
            self.check_snapshot_space()?;
            let (raft, deadline) = (&self.0.consensus.raft, Instant::now() + SNAPSHOT_WAIT_TIMEOUT);
            let written = async {
                loop {
                    raft.trigger().snapshot().await.map_err(Error::unavailable)?;
                    let known = raft.wait(Some(SNAPSHOT_TRIGGER_RETRY_DELAY));
                    let known =
                        known.metrics(|now| now.snapshot.is_some_and(|id| id.index >= wanted), "a newer snapshot");
                    if known.await.is_ok() {
                        return newest().ok_or_else(|| Error::unavailable("its file is gone"));
                    }
                }
            };
            timeout_at(deadline, written).await.unwrap_or_else(|_| {
                Err(Error::unavailable("the snapshot is not written yet; see the node's log, or try again"))
            })
        }
        .boxed()
    }
}
