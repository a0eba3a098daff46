//! Remembers when the cluster was last backed up, for `moim status` and the overdue backup alert.
//!
//! Only the receiver of a backup knows that it was stored, so it tells one node. The time spreads by gossip, in the
//! reports that nodes exchange anyway, and each node saves it. Keeping it out of the log means that the log format need
//! not change, and that a backup is recorded even while full disks make the cluster refuse commands.

use std::{mem, path::Path};

use moim_raft::{command::Stamp, disk::last_backup_file};
use tokio::{sync::watch, task::spawn_blocking};

/// How far another node's clock may be ahead.
const CLOCK_SKEW_MAX_MS: Stamp = 60_000;

/// The latest backup time that this node knows of.
pub(crate) struct LastBackup(watch::Sender<Option<Stamp>>);

impl LastBackup {
    pub fn load(data: &Path) -> Self {
        Self(watch::Sender::new(last_backup_file::read(data)))
    }

    pub fn get(&self) -> Option<Stamp> {
        *self.0.borrow()
    }

    /// Keeps the latest of `times` and the current value. A time in the future ranks below all others, so that a fast
    /// clock cannot hide later backups.
    pub fn merge(&self, times: impl IntoIterator<Item = Stamp>, now: Stamp) {
        let rank = |at: &Stamp| {
            let is_plausible = at.saturating_sub(now) <= CLOCK_SKEW_MAX_MS;
            (is_plausible, *at)
        };
        self.0.send_if_modified(|current| {
            let latest = times.into_iter().chain(*current).max_by_key(rank);
            let previous = mem::replace(current, latest);
            previous != latest
        });
    }

    /// Saves each new value in the data directory. Never returns.
    pub async fn save_changes(&self, data: &Path) {
        let mut changes = self.0.subscribe();
        // A value may have arrived before this task started.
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
    fn the_latest_time_that_is_not_in_the_future_wins() {
        let data = tempfile::tempdir().unwrap();
        let now = 500;
        let future = 9_000_000;
        let last = LastBackup::load(data.path());
        for (at, expected) in [(future, future), (300, 300), (100, 300), (200, 300), (future, 300), (501, 501)] {
            last.merge([at], now);
            assert_eq!(last.get(), Some(expected));
        }
    }
}
