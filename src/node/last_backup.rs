//! The time of the cluster's last backup, for `moim status` and for the alert about an overdue backup.
//!
//! Only the receiver of a backup knows that it was stored, so the receiver tells one node. The record spreads by gossip, in
//! the reports that nodes exchange anyway, and each node saves it. It is not in the log, so it needs no format level, and a
//! cluster whose full disks refuse commands still records a backup.

use std::path::Path;

use moim_raft::{
    command::Stamp,
    disk::last_backup_file::{self, BackupRecord},
};
use tokio::{sync::watch, task::spawn_blocking};

/// The latest record that this node knows.
pub(crate) struct LastBackup(watch::Sender<Option<BackupRecord>>);

impl LastBackup {
    pub fn load(data: &Path) -> Self {
        Self(watch::Sender::new(last_backup_file::read(data)))
    }

    pub fn get(&self) -> Option<BackupRecord> {
        *self.0.borrow()
    }

    /// Records a backup that is later than all backups that this node knows.
    pub fn record(&self, at: Stamp) {
        let number = self.get().map_or(1, |last| last.number.saturating_add(1));
        self.merge([BackupRecord { number, at }]);
    }

    /// Adopts the latest of these records, unless this node knows a later one.
    pub fn merge(&self, records: impl IntoIterator<Item = BackupRecord>) {
        let latest = records.into_iter().max();
        self.0.send_if_modified(|known| {
            let is_later = latest > *known;
            *known = latest.max(*known);
            is_later
        });
    }

    /// Saves each new record in the data folder. Never returns.
    pub async fn save_changes(&self, data: &Path) {
        let mut changes = self.0.subscribe();
        // A record may have arrived before this task began.
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let Some(record) = self.get() else { continue };
            let data = data.to_owned();
            if let Ok(Err(error)) = spawn_blocking(move || last_backup_file::write(&data, record)).await {
                tracing::warn!("the time of the last backup was not saved: {}", error.why());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_from_the_future_does_not_hide_the_next_backup() {
        let data = tempfile::tempdir().unwrap();
        let (last, future) = (LastBackup::load(data.path()), BackupRecord { number: 4, at: 9000 });
        last.merge([future]);
        last.record(100);
        last.merge([future]);
        assert_eq!(last.get(), Some(BackupRecord { number: 5, at: 100 }));
    }
}
