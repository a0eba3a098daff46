//! Counts how often each client limit was reached, for Prometheus and for at most one log line per minute.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use prometheus::{IntCounterVec, Opts};

const LIMIT_HIT_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A limit on what clients may do. Each is named after its `limits.*` setting, except the system's open file limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientLimit {
    Files,
    Connections,
    ConnectionsPerAddress,
    ConnectionsPerUser,
    Handshakes,
    Events,
    Bytes,
    HistoryPerUser,
}

impl ClientLimit {
    const ALL: [Self; 8] = [
        Self::Files,
        Self::Connections,
        Self::ConnectionsPerAddress,
        Self::ConnectionsPerUser,
        Self::Handshakes,
        Self::Events,
        Self::Bytes,
        Self::HistoryPerUser,
    ];

    fn as_str(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::Connections => "connections",
            Self::ConnectionsPerAddress => "connections-per-address",
            Self::ConnectionsPerUser => "connections-per-user",
            Self::Handshakes => "handshakes",
            Self::Events => "events",
            Self::Bytes => "bytes",
            Self::HistoryPerUser => "history-per-user",
        }
    }
}

/// A node's counts of limit hits. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LimitHits(Arc<LimitHitsInner>);

#[derive(Debug)]
struct LimitHitsInner {
    counter: IntCounterVec,
    tallies: Mutex<BTreeMap<ClientLimit, UnloggedLimitHits>>,
}

/// When a limit was last logged, and how often it has been reached since.
#[derive(Debug, Default)]
struct UnloggedLimitHits {
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl Default for LimitHits {
    fn default() -> Self {
        let opts = Opts::new("moim_limits_reached_total", "Times a client was delayed or refused, by limit.");
        let counter = IntCounterVec::new(opts, &["limit"]).expect("name and label are constants");
        // Touch each label value, because unused ones are missing from the output.
        for limit in ClientLimit::ALL {
            counter.with_label_values(&[limit.as_str()]);
        }
        Self(Arc::new(LimitHitsInner { counter, tallies: Mutex::default() }))
    }
}

impl LimitHits {
    /// The metric, to be registered.
    pub fn prometheus_counter(&self) -> IntCounterVec {
        self.0.counter.clone()
    }

    /// Counts one client, connection or event that reached the limit. If a log line is due, returns the count since the
    /// last one.
    pub fn record(&self, limit: ClientLimit) -> Option<u64> {
        self.record_at(limit, Instant::now())
    }

    fn record_at(&self, limit: ClientLimit, now: Instant) -> Option<u64> {
        self.0.counter.with_label_values(&[limit.as_str()]).inc();
        let mut tallies = self.0.tallies.lock();
        let tally = tallies.entry(limit).or_default();
        tally.unlogged += 1;
        if tally.logged_at.is_some_and(|logged_at| now.duration_since(logged_at) < LIMIT_HIT_LOG_INTERVAL) {
            return None;
        }
        tally.logged_at = Some(now);
        Some(std::mem::take(&mut tally.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_hit_is_logged_at_once_and_then_once_a_minute() {
        let hits = LimitHits::default();
        let start = Instant::now();
        let after = |seconds| hits.record_at(ClientLimit::Events, start + Duration::from_secs(seconds));
        assert_eq!([after(0), after(1), after(59), after(60), after(61)], [Some(1), None, None, Some(3), None]);
        assert_eq!(hits.record_at(ClientLimit::Bytes, start), Some(1), "each limit has its own line");
        assert_eq!(hits.prometheus_counter().with_label_values(&["events"]).get(), 5);
    }
}
