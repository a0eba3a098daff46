//! Predicts what a deploy does to the cluster's limits, by the rule that the leader applies.

use std::collections::BTreeMap;

use moim_raft::internal::{LimitKey, LimitSchedule, LimitSettings, PendingFall};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ExplicitDefaults, FullConfig,
    cluster_limits::{limit_keys, show_value, unset_values},
    comparison::SettingChange,
    limit_falls::LimitFalls,
    open_connections::OpenConnections,
};

/// Limits by the name of their setting. Times are in milliseconds, and sizes in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NamedLimits(BTreeMap<String, u64>);

impl NamedLimits {
    pub fn of(settings: &LimitSettings) -> Self {
        Self::from_fn(|key| settings.get(key))
    }

    fn from_fn(value: impl Fn(LimitKey) -> Option<u64>) -> Self {
        Self(limit_keys().filter_map(|(name, key)| Some((name.to_owned(), value(key)?))).collect())
    }

    fn by_key(&self) -> BTreeMap<LimitKey, u64> {
        limit_keys().filter_map(|(name, key)| Some((key, *self.0.get(name)?))).collect()
    }

    fn settings(&self) -> LimitSettings {
        let mut settings = LimitSettings::default();
        for (key, value) in self.by_key() {
            match key {
                LimitKey::Limit(limit) => _ = settings.limits.insert(limit, value),
                LimitKey::Grace => settings.grace_ms = Some(value),
            }
        }
        settings
    }
}

/// The cluster's limits, and those that one node would ask for after its next start.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct LimitPlan {
    in_force: NamedLimits,
    /// Lower values that wait for the end of `history.grace`.
    pending: NamedLimits,
    /// Time for which they have waited.
    waited_ms: u64,
    /// The values that each voter asks for now, by its id. `null` if they are not known.
    voters: BTreeMap<String, Option<NamedLimits>>,
    /// The values that the node's next settings contain.
    next: NamedLimits,
}

impl LimitPlan {
    pub(crate) fn new(
        cluster: &LimitSchedule,
        waited_ms: u64,
        voters: BTreeMap<String, Option<NamedLimits>>,
        next: NamedLimits,
    ) -> Self {
        let in_force = NamedLimits::from_fn(|key| Some(cluster.get(key)));
        Self { in_force, pending: NamedLimits::from_fn(|key| cluster.pending_value(key)), waited_ms, voters, next }
    }

    /// The plan of a node of an earlier version, which reports only the changes of its own settings. It cannot tell a
    /// removed setting from its default, so no fall is certain.
    pub(crate) fn from_changes(in_force: &LimitSettings, changes: &[SettingChange]) -> Self {
        let written = changes.iter().filter_map(|change| Some((change.setting.clone(), change.to.clone()?))).collect();
        let config = FullConfig::read_known(&written);
        let next = config.limit_settings(&ExplicitDefaults::of(&config, |name| written.contains_key(name)));
        Self { in_force: NamedLimits::of(in_force), next: NamedLimits::of(&next), ..Self::default() }
    }

    /// The cluster's schedule, on a clock that began with the grace period.
    fn schedule(&self) -> LimitSchedule {
        let in_force = self.in_force.by_key();
        let values = self.pending.by_key();
        LimitSchedule {
            pending: (!values.is_empty()).then_some(PendingFall { values, since: 0 }),
            ..LimitSchedule::from_fn(|key| in_force.get(&key).copied().unwrap_or(LimitSchedule::default().get(key)))
        }
    }

    /// The schedule if all voters had this node's next settings.
    fn if_unanimous(&self) -> LimitSchedule {
        self.schedule().with_voters(&[Some(self.next.settings())], self.waited_ms)
    }

    /// Makes the changes of limits begin at the values in force, and adds those that no comparison of files shows.
    pub(crate) fn correct_changes(&self, changes: &mut Vec<SettingChange>) {
        let after = self.if_unanimous().after_fall();
        for (name, key) in limit_keys() {
            let Some(&before) = self.in_force.0.get(name) else { continue };
            let is_listed = changes.extract_if(.., |change| change.setting == name).count() > 0;
            if is_listed || after.get(key) != before {
                changes.push(SettingChange {
                    setting: name.to_owned(),
                    from: Some(show_value(key, before)),
                    to: Some(show_value(key, after.get(key))),
                    open_connections: Some(OpenConnections::Stay),
                });
            }
        }
        changes.sort_by(|a, b| a.setting.cmp(&b.setting));
    }
}

/// True for a setting of which the cluster has one value.
pub fn is_cluster_limit(setting: &str) -> bool {
    limit_keys().any(|(name, _)| name == setting)
}

/// Says what happens to the cluster's limits when the nodes with these ids get their next settings.
pub fn forecast_limits(plans: &BTreeMap<&str, &LimitPlan>) -> Vec<String> {
    // The plan of an earlier version lists no voters.
    let Some(cluster) = plans.values().max_by_key(|plan| plan.voters.len()) else { return Vec::new() };
    let next_of = |id: &str| plans.get(id).map(|plan| &plan.next);
    let voters: Vec<_> =
        cluster.voters.iter().map(|(id, now)| Some(next_of(id).or(now.as_ref())?.settings())).collect();
    let before = cluster.schedule();
    let after = before.with_voters(&voters, cluster.waited_ms);
    let settled = after.after_fall();

    let mut warnings = Vec::new();
    warnings.extend(LimitFalls::cancelled(&before, &after).map(|falls| falls.list("no longer falls")));
    warnings.extend(LimitFalls::between(&before, &after).map(|falls| falls.warning("with this deploy")));
    if let (Some(falls), Some(deadline)) = (LimitFalls::pending(&after), after.deadline()) {
        warnings.push(falls.pending_warning(deadline.saturating_sub(cluster.waited_ms)));
    }
    for (id, plan) in plans {
        for warning in possible_fall_warning(&settled, plan).into_iter().chain(removal_warnings(&settled, id, plan)) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    warnings
}

/// Warns of each setting that the node with this id loses, because its limit does not return to the default.
fn removal_warnings(settled: &LimitSchedule, id: &str, plan: &LimitPlan) -> Vec<String> {
    let unset = unset_values(settled);
    let warning = |(name, key): (&str, _)| {
        let next = plan.next.0.get(name).copied();
        if plan.voters.is_empty() && next == Some(LimitSchedule::default().get(key)) {
            return Some(format!("if {name} was only removed, the cluster keeps its current value"));
        }
        let is_removed = next.is_none() && plan.voters.get(id)?.as_ref()?.0.contains_key(name);
        (is_removed && settled.get(key) != unset.get(key)).then(|| format!(
            "{name} stays {}, because a removed setting keeps the cluster's value. To return to the default, set it to {}",
            show_value(key, settled.get(key)),
            show_value(key, unset.get(key))
        ))
    };
    limit_keys().filter_map(warning).collect()
}

/// Warns of the lower values in a plan to which the other voters have yet to agree.
fn possible_fall_warning(settled: &LimitSchedule, plan: &LimitPlan) -> Option<String> {
    let unanimous = plan.if_unanimous();
    let lowest = unanimous.after_fall();
    let before = plan.schedule();
    let falls = LimitFalls::between(
        &before,
        &LimitSchedule::from_fn(
            |key| if lowest.get(key) < settled.get(key) { lowest.get(key) } else { before.get(key) },
        ),
    )?;
    Some(falls.warning(&match unanimous.grace_ms.max(settled.grace_ms) {
        0 => "as soon as all voters have these settings".to_owned(),
        grace_ms => format!("{} after all voters have these settings", show_value(LimitKey::Grace, grace_ms)),
    }))
}
