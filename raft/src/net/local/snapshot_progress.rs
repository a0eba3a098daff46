//! Tracks the snapshot that this node is receiving, so that the node can say why it is behind.
//!
//! A transfer is a series of attempts. It is reported for as long as it makes progress, also between two attempts.
//! Offers alone are no progress, because they also pass a link that drops large packets.

use std::{fmt, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// A transfer is no longer reported after this long without progress, nor a refusal this long after the last offer.
pub(crate) const SNAPSHOT_PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);

/// The stage of a node that is catching up by snapshot. It displays as a sentence for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotStage {
    NoSpace {
        missing_bytes: u64,
    },
    Receiving {
        bytes: u64,
        size: u64,
    },
    Installing,
    /// The node is fetching the log that was written during the transfer.
    CatchingUp,
}

impl SnapshotStage {
    /// The percentage of the snapshot that has arrived. `None` if it was refused.
    pub fn percent(self) -> Option<u64> {
        match self {
            Self::NoSpace { .. } => None,
            Self::Receiving { bytes, size } => Some(bytes.saturating_mul(100).checked_div(size).unwrap_or(100)),
            Self::Installing | Self::CatchingUp => Some(100),
        }
    }
}

impl fmt::Display for SnapshotStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: &u64| bytes.div_ceil(1 << 20);
        match self {
            Self::NoSpace { missing_bytes } => write!(
                f,
                "it needs a snapshot from the cluster, but its disk lacks {} MiB for it: free up that much space, or \
                 enlarge the disk",
                mib(missing_bytes)
            ),
            Self::Receiving { size, .. } => write!(
                f,
                "it is receiving a snapshot of {} MiB from the cluster ({} % done)",
                mib(size),
                self.percent().unwrap_or_default()
            ),
            Self::Installing => f.write_str("it has received a snapshot from the cluster, and is installing it"),
            Self::CatchingUp => f.write_str("it has installed a snapshot, and is catching up with the later changes"),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct SnapshotReceiveProgress(Mutex<Option<Transfer>>);

#[derive(Clone, Copy, Debug)]
struct Transfer {
    /// Last index that the snapshot covers.
    index: u64,
    stage: SnapshotStage,
    progressed_at: Instant,
}

impl SnapshotReceiveProgress {
    /// `None` unless a node that has applied the log up to `applied` is waiting for a snapshot.
    pub fn stage(&self, applied: u64, now: Instant) -> Option<SnapshotStage> {
        let mut transfer = self.0.lock();
        transfer.take_if(|transfer| transfer.index <= applied);
        let Transfer { stage, progressed_at, .. } = (*transfer)?;
        let is_current = stage == SnapshotStage::Installing || now - progressed_at < SNAPSHOT_PROGRESS_TIMEOUT;
        is_current.then_some(stage)
    }

    /// Begins an attempt to receive the snapshot that ends at `index`.
    pub(in crate::net) fn begin(&self, index: u64) -> SnapshotProgressGuard<'_> {
        SnapshotProgressGuard { progress: self, index }
    }
}

/// Reports the progress of one attempt.
pub(in crate::net) struct SnapshotProgressGuard<'a> {
    progress: &'a SnapshotReceiveProgress,
    index: u64,
}

impl SnapshotProgressGuard<'_> {
    pub fn set_stage(&self, stage: SnapshotStage) {
        let mut transfer = self.progress.0.lock();
        let is_repeated_offer =
            matches!(stage, SnapshotStage::Receiving { .. }) && transfer.is_some_and(|last| last.stage == stage);
        if !is_repeated_offer {
            *transfer = Some(Transfer { index: self.index, stage, progressed_at: Instant::now() });
        }
    }
}

impl Drop for SnapshotProgressGuard<'_> {
    fn drop(&mut self) {
        self.progress.0.lock().take_if(|transfer| transfer.stage == SnapshotStage::Installing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: u64 = 7;
    const BEHIND: u64 = INDEX - 1;

    #[test]
    fn a_transfer_is_reported_while_bytes_arrive() {
        let progress = SnapshotReceiveProgress::default();
        let receiving = |bytes| SnapshotStage::Receiving { bytes, size: 200 };
        progress.begin(INDEX).set_stage(receiving(70));
        let first_attempt_ended = Instant::now();
        assert_eq!(progress.stage(BEHIND, first_attempt_ended).and_then(SnapshotStage::percent), Some(35));

        progress.begin(INDEX).set_stage(receiving(70));
        let timed_out = first_attempt_ended + SNAPSHOT_PROGRESS_TIMEOUT;
        assert_eq!(progress.stage(BEHIND, timed_out), None, "another offer is no progress");

        progress.begin(INDEX).set_stage(receiving(80));
        assert_eq!(progress.stage(BEHIND, Instant::now()), Some(receiving(80)));
        assert_eq!(progress.stage(INDEX, Instant::now()), None, "the node has caught up in another way");
    }

    #[test]
    fn an_installation_is_reported_until_it_ends() {
        let progress = SnapshotReceiveProgress::default();
        let attempt = progress.begin(INDEX);
        attempt.set_stage(SnapshotStage::Installing);
        let much_later = Instant::now() + SNAPSHOT_PROGRESS_TIMEOUT * 100;
        assert_eq!(progress.stage(BEHIND, much_later), Some(SnapshotStage::Installing));
        drop(attempt);
        assert_eq!(progress.stage(BEHIND, Instant::now()), None);
    }
}
