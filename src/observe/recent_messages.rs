//! Tracks the rate and ack latency of the messages that this node accepted in the last few seconds, for the dashboard.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const WINDOW: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 4096;

/// The time and latency of each ack, oldest first.
#[derive(Clone, Default)]
pub struct RecentMessages(VecDeque<(Instant, Duration)>);

/// Statistics for the messages that a node accepted in the last 10 seconds, up to the last 4,096.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MessageTraffic {
    per_second: f64,
    /// Median and 99th percentile of the ack latency, in milliseconds. `null` if there were no messages.
    ack_p50_ms: Option<f64>,
    ack_p99_ms: Option<f64>,
}

impl RecentMessages {
    pub fn record(&mut self, now: Instant, latency: Duration) {
        if self.0.len() == SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, latency));
    }

    pub fn traffic(&self, now: Instant) -> MessageTraffic {
        let recent = self.0.iter().filter(|(at, _)| now.duration_since(*at) < WINDOW);
        let mut latencies: Vec<Duration> = recent.map(|(_, latency)| *latency).collect();
        latencies.sort_unstable();
        // On a busy node, the samples cover less than the whole window.
        let window = match self.0.front() {
            Some((oldest, _)) if latencies.len() == SAMPLES_MAX && now > *oldest => now.duration_since(*oldest),
            _ => WINDOW,
        };
        let percentile =
            |percent: usize| Some(latencies.get(latencies.len() * percent / 100)?.as_micros() as f64 / 1000.0);
        MessageTraffic {
            per_second: latencies.len() as f64 / window.as_secs_f64(),
            ack_p50_ms: percentile(50),
            ack_p99_ms: percentile(99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_and_percentiles_cover_the_last_seconds_at_any_load() {
        for per_second in [100, 5000] {
            let start = Instant::now();
            let mut recent = RecentMessages::default();
            for nth in 1..=per_second * 20 {
                let latency = Duration::from_millis(if nth % 20 == 0 { 80 } else { 2 });
                recent.record(start + Duration::from_secs(1) * nth / per_second, latency);
            }
            let traffic = recent.traffic(start + Duration::from_secs(20));
            assert!((traffic.per_second / f64::from(per_second) - 1.0).abs() < 0.01, "{traffic:?}");
            assert_eq!((traffic.ack_p50_ms, traffic.ack_p99_ms), (Some(2.0), Some(80.0)));
            let idle = MessageTraffic { per_second: 0.0, ack_p50_ms: None, ack_p99_ms: None };
            assert_eq!(recent.traffic(start + Duration::from_secs(30)), idle);
        }
    }
}
