//! Measures how fast the state grows, and forecasts when the disk will be full.

use std::time::Duration;

use super::Store;
use crate::{disk::size_history::Sample, error::Result, tick::next_tick};

const SAMPLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The size of the state's keys and values, and its trend. Unlike the size of the files, it ignores compactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateGrowth {
    pub bytes: u64,
    /// The growth on a typical day if there is a forecast, and otherwise in the last 24 hours.
    pub daily_bytes: i64,
    /// Whole days until this node's disk is full at that rate. `None` unless the state has grown on three recent days.
    pub days_left: Option<u64>,
}

impl Store {
    /// Queries the file system, which may take long when the disk hangs.
    pub(super) fn growth(&self) -> StateGrowth {
        let now = self.size_sample();
        let history = self.0.size_history.lock().clone();
        let forecast = history.typical_daily_growth(now).and_then(|daily| {
            let days_left = self.0.consensus.space.state_bytes_max()?.saturating_sub(now.bytes) / daily;
            Some(StateGrowth { bytes: now.bytes, daily_bytes: daily.get().cast_signed(), days_left: Some(days_left) })
        });
        let daily_bytes = history.growth_in_last_day(now);
        forecast.unwrap_or(StateGrowth { bytes: now.bytes, daily_bytes, days_left: None })
    }

    /// Never returns.
    pub(super) async fn record_state_sizes(self) {
        let mut started = self.0.started.clone();
        // A node that has not started may still be receiving the state, which is no growth.
        while started.wait_for(|started| *started).await.is_ok() {
            let store = self.clone();
            if let Err(e) = self.0.tasks.run_blocking(move || store.record_state_size()).await {
                tracing::warn!("the state's size was not saved for the disk's forecast: {}", e.why());
            }
            next_tick(SAMPLE_CHECK_INTERVAL).await;
        }
    }

    /// Blocks.
    fn record_state_size(&self) -> Result<()> {
        let mut history = self.0.size_history.lock().clone();
        if !history.add_if_due(self.size_sample()) {
            return Ok(());
        }
        self.0.size_history.lock().clone_from(&history);
        history.write(self.0.local.dir())
    }

    fn size_sample(&self) -> Sample {
        Sample { at: self.time(), bytes: self.state_bytes() }
    }
}
