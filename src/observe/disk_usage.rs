//! Reads disk usage for the metrics and status, which must respond even while the file system hangs.

use std::{path::Path, time::Duration};

use moim_raft::{Store, StoreGauges};
use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, timeout_at},
};

use super::latency_and_disk::disk_used_percent;

/// After this long, the previous result is returned instead.
const DISK_QUERY_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Default)]
pub struct DiskUsage {
    pub gauges: StoreGauges,
    pub used_percent: Option<u8>,
}

/// Queries the file system on at most one thread at a time.
#[derive(Default)]
pub struct DiskUsageReader(Mutex<ReaderState>);

#[derive(Default)]
struct ReaderState {
    last: DiskUsage,
    running: Option<JoinHandle<DiskUsage>>,
}

impl DiskUsageReader {
    pub async fn read(&self, store: &Store, directory: &Path) -> DiskUsage {
        let store = store.clone();
        let directory = directory.to_owned();
        self.query(move || DiskUsage { gauges: store.gauges(), used_percent: disk_used_percent(&directory) }).await
    }

    async fn query(&self, query: impl FnOnce() -> DiskUsage + Send + 'static) -> DiskUsage {
        let deadline = Instant::now() + DISK_QUERY_TIMEOUT;
        let ReaderState { last, running } = &mut *self.0.lock().await;
        // If an earlier query still hangs, wait for that one instead of starting this one.
        let task = running.get_or_insert_with(|| spawn_blocking(query));
        if let Ok(result) = timeout_at(deadline, task).await {
            *last = result.unwrap_or(*last);
            *running = None;
        }
        *last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_query_that_hangs_gives_the_last_result_and_starts_no_other() {
        let usage = |percent| DiskUsage { used_percent: Some(percent), ..DiskUsage::default() };
        let reader = DiskUsageReader(Mutex::new(ReaderState { last: usage(1), running: None }));
        // The first query blocks for as long as the sender lives.
        let (_sender, hang) = std::sync::mpsc::channel();
        assert_eq!(reader.query(move || usage(hang.recv().unwrap_or(2))).await.used_percent, Some(1));
        assert_eq!(reader.query(move || usage(3)).await.used_percent, Some(1));
    }
}
