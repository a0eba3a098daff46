//! Checks that this node has the same limits as the cluster. `admission_settings` compares who may connect.
//!
//! Each limit on the replicated state has one cluster-wide value, derived from all voters' settings. A node configured
//! with another value warns in its status and log, because its setting has no effect.

mod admission_settings;

use moim_raft::{command::Limits, internal, level};

use super::Node;

pub use admission_settings::AccessSettingsChecker;

/// A difference is logged only after this many further checks, because the leader needs a moment to adopt a new value.
const DEBOUNCE_CHECKS: u64 = 4;

/// Returns a warning if this node's limits differ from the cluster's.
pub fn limits_warning(Node { config, explicit_defaults, store, .. }: &Node) -> Option<String> {
    let mut cluster = store.read(internal::limit_schedule);
    if cluster.limits == Limits::UNBOUNDED {
        return None;
    }

    // A longer grace period is not reported, because a new or mixed cluster cannot store it yet.
    let own_grace_ms = config.limit_settings(explicit_defaults).grace_ms.unwrap_or_default();
    cluster.grace_ms = cluster.grace_ms.max(own_grace_ms);
    let differences = config.limit_differences(explicit_defaults, &cluster).join(", ");

    let grace_awaits_upgrade = !store.cluster_supports(level::HISTORY_GRACE) && !config.history_grace.is_zero();
    let rule = if !store.cluster_supports(level::DECLARED_LIMITS) {
        "A node running an earlier version applies its own values when it is the leader"
    } else if grace_awaits_upgrade {
        "With history.grace, no history limit falls until all nodes run this version"
    } else {
        "A limit rises within seconds if any voter has a higher value, and falls only when every voter has a lower value"
    };
    (!differences.is_empty()).then(|| {
        format!(
            "this node's settings differ from the cluster's: {differences}. The cluster's values apply. {rule}: set \
             the value that you want on all nodes"
        )
    })
}

/// Logs each [`limits_warning`] once.
#[derive(Default)]
pub struct ClusterLimitsChecker {
    warning: Option<String>,
    checks_since_change: u64,
}

impl ClusterLimitsChecker {
    /// Logs new differences. Called periodically, once the node has caught up.
    pub fn log_differences(&mut self, node: &Node) {
        let warning = limits_warning(node);
        self.checks_since_change = if warning == self.warning { self.checks_since_change + 1 } else { 0 };
        self.warning = warning;
        if self.checks_since_change == DEBOUNCE_CHECKS
            && let Some(warning) = &self.warning
        {
            tracing::warn!("{warning}");
        }
    }
}
