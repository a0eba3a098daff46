//! Backs up a running cluster from a fresh snapshot of one node.

use std::io::Write;

use futures_util::{FutureExt, future::BoxFuture};

use super::{
    file_format::{BackupHeader, STALE_BACKUP_VERSION_SUFFIX, write_backup},
    rows_to_back_up::DurableRows,
};
use crate::{
    cluster::clock::wall_clock,
    disk::{identity::ClusterId, snapshot::SnapshotReader, space::ReserveGuard},
    error::{Error, Result},
    store::Store,
};

/// A backup that is ready to be written. Its snapshot occupies disk space until this is dropped.
pub struct TakenBackup {
    pub about: BackupHeader,
    durable: DurableRows,
    rows: SnapshotReader,
    _reserve: ReserveGuard,
}

impl TakenBackup {
    /// Scans the snapshot through one reader, which is slow, and keeps the other for `write`.
    fn from_snapshot(
        [scanned, rows]: [SnapshotReader; 2],
        reserve: ReserveGuard,
        cluster: ClusterId,
        version: String,
    ) -> Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "dates a backup")]
        let made_at = wall_clock();
        let durable = DurableRows::scan_snapshot(scanned)?;
        let position = durable.last_command_position()?;
        let clock = durable.last_command_time()?;
        let level = durable.cluster_level()?;
        let counts = durable.counts;
        Ok(Self {
            about: BackupHeader { cluster, version, made_at, clock, position, level, counts },
            durable,
            rows,
            _reserve: reserve,
        })
    }

    /// Streams the backup to `out` in constant memory, reading the snapshot a second time.
    ///
    /// # Errors
    /// `Unavailable` if the receiver has disconnected.
    pub fn write(self, out: impl Write) -> Result<()> {
        write_backup(out, &self.about, &self.durable, self.rows).map(|_| ())
    }
}

impl Store {
    /// Takes a backup that contains everything acknowledged by any node before the call. `version` names the binary.
    ///
    /// # Errors
    /// `Unavailable` without a quorum, or without free space for one more snapshot.
    pub fn backup<'a>(&'a self, version: &'a str) -> BoxFuture<'a, Result<TakenBackup>> {
        async move {
            self.linearizable().await.map_err(|error| {
                Error::unavailable(format!(
                    "{}; \"moim backup FILE --stale\", without --keep, backs up a single node's data",
                    error.why()
                ))
            })?;
            self.backup_of_this_node(version.to_owned()).await
        }
        .boxed()
    }

    /// Takes a backup without a quorum. It may lack the newest commands, and is marked as stale.
    ///
    /// # Errors
    /// `Unavailable` without free space for one more snapshot.
    pub fn stale_backup<'a>(&'a self, version: &'a str) -> BoxFuture<'a, Result<TakenBackup>> {
        self.backup_of_this_node(format!("{version}{STALE_BACKUP_VERSION_SUFFIX}")).boxed()
    }

    fn backup_of_this_node(&self, version: String) -> BoxFuture<'_, Result<TakenBackup>> {
        async move {
            let cluster = self.cluster().ok_or_else(|| Error::unavailable("this node has not joined a cluster yet"))?;
            let (snapshot, reserve) = self.snapshot_for_backup().await?;
            let taken =
                tokio::task::spawn_blocking(move || TakenBackup::from_snapshot(snapshot, reserve, cluster, version));
            taken.await.map_err(Error::fatal)?
        }
        .boxed()
    }
}
