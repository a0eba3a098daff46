//! Decides when `moim dev --worker` redeploys the app: when a source file changes, or after an interval.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::source_watcher::SourceWatcher;

pub enum DeployTrigger {
    SourceChange(SourceWatcher),
    /// Files are not watched, so an app that writes to its directory cannot trigger an early deploy.
    Interval(Duration),
}

impl DeployTrigger {
    pub fn new(interval: Option<Duration>, directory: &Path) -> Self {
        interval.map_or_else(|| Self::SourceChange(SourceWatcher::new(directory)), Self::Interval)
    }

    /// Waits until a deploy is due. Cancel safe.
    pub async fn due(&mut self, last_deploy_end: Instant) {
        match self {
            Self::SourceChange(sources) => sources.changed().await,
            Self::Interval(interval) => sleep(interval.saturating_sub(last_deploy_end.elapsed())).await,
        }
    }
}
