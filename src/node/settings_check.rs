//! Checks that this node has the same settings as the cluster.
//!
//! Settings that limit the replicated state apply to all nodes: the leader stores its own ones in the state. A node with
//! different settings would not be noticed until it leads, and a smaller `history.size` would then delete messages. So
//! such a node logs each difference once, as long as another node leads.

mod admission_settings;

use std::time::Duration;

use moim_raft::{Store, command::Limits};

use crate::{
    config::{Config, History, Mid, Presence, keys},
    observe::health,
};

pub use admission_settings::AccessSettingsChecker;

/// Settings that [`Limits`] contains.
const STATE_LIMIT_SETTINGS: [&str; 8] = [
    "history.size",
    "history.ttl",
    "history.bytes",
    "mid.window",
    "mid.per-user",
    "limits.rooms-per-user",
    "limits.sessions-per-user",
    "presence.limit",
];

/// The limits of the replicated state that these settings define.
pub fn state_limits_from_config(config: &Config) -> Limits {
    Limits {
        history_size: config.history.size as u64,
        history_ttl_ms: config.history.ttl.as_millis() as u64,
        history_bytes: config.history.bytes as u64,
        mid_window_ms: config.mid.window.as_millis() as u64,
        mids_per_user: config.mid.per_user as u64,
        rooms_per_user: config.limits.rooms_per_user as u64,
        sessions_per_user: config.limits.sessions_per_user as u64,
        presence_limit: config.presence.limit as u64,
    }
}

/// The same settings, with these limits.
fn config_with_limits(config: &Config, limits: &Limits) -> Config {
    let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    let (ttl, window) = (Duration::from_millis(limits.history_ttl_ms), Duration::from_millis(limits.mid_window_ms));
    let mut config = config.clone();
    config.history = History { size: count(limits.history_size), ttl, bytes: count(limits.history_bytes) };
    config.mid = Mid { window, per_user: count(limits.mids_per_user) };
    config.limits.rooms_per_user = count(limits.rooms_per_user);
    config.limits.sessions_per_user = count(limits.sessions_per_user);
    config.presence = Presence { limit: count(limits.presence_limit), ..config.presence };
    config
}

/// Describes each setting that differs from the cluster's.
fn limit_differences(own: &Config, clusters: &Limits) -> Vec<String> {
    let there = config_with_limits(own, clusters);
    let shared = STATE_LIMIT_SETTINGS.iter().filter_map(|name| keys::find(name).ok());
    let shown = shared.map(|key| (key.name, (key.show)(own), (key.show)(&there)));
    shown
        .filter(|(_, own, there)| own != there)
        .map(|(name, own, there)| format!("{name} is {own} here and {there} there"))
        .collect()
}

/// Compares this node's limits with the cluster's. Holds the differences that were already logged.
#[derive(Default)]
pub struct ClusterLimitsChecker(Vec<String>);

impl ClusterLimitsChecker {
    /// Logs new differences. Called periodically, once the node has caught up.
    pub fn log_differences(&mut self, config: &Config, store: &Store) {
        let (own, clusters) = (state_limits_from_config(config), store.read(|state| state.limits().clone()));
        let differ = || clusters != own && clusters != Limits::UNBOUNDED;
        // The leader ignores differences, because it is about to store its own settings.
        let found = match differ() && health::recently_seen_leader(&store.status()) != Some(store.node()) {
            true => limit_differences(config, &clusters),
            false => Vec::new(),
        };
        if !found.is_empty() && found != self.0 {
            tracing::warn!(
                "this node's settings differ from the cluster's: {}. The cluster's values apply. If this node becomes the \
                 leader, its values will apply to all nodes: give all nodes the same",
                found.join(", ")
            );
        }
        self.0 = found;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_that_bounds_the_state_is_compared() {
        let own = Config::default();
        assert_eq!(limit_differences(&own, &state_limits_from_config(&own)), [""; 0]);
        let there = Limits {
            history_size: 10,
            history_ttl_ms: 60_000,
            history_bytes: 1 << 20,
            mid_window_ms: 1,
            mids_per_user: 2,
            rooms_per_user: 3,
            sessions_per_user: 4,
            presence_limit: 5,
        };
        let found = limit_differences(&own, &there);
        assert_eq!(found.len(), STATE_LIMIT_SETTINGS.len(), "{found:?}");
        assert_eq!(
            found[..3],
            [
                "history.size is 1000 here and 10 there",
                "history.ttl is 7d here and 1m there",
                "history.bytes is 4MiB here and 1MiB there"
            ]
        );
        assert_eq!(state_limits_from_config(&config_with_limits(&own, &there)), there);
    }
}
