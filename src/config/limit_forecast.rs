//! Predicts how a deploy changes the cluster-wide limits, such as `history.size`, using the leader's own rule.
//!
//! A limit is lowered (it *falls*) only when every voter requests that, and a history limit then waits for
//! `history.grace`. A [`LimitSchedule`] holds the values in force and the fall that is pending. Each node in the deploy
//! reports a [`LimitPlan`], and [`forecast_limits`] combines the plans into warnings.

use std::collections::BTreeMap;

use moim_raft::internal::{LimitKey, LimitSchedule, LimitSettings, PendingFall};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ExplicitDefaults, FullConfig,
    cluster_limits::{limit_keys, show_value},
    comparison::SettingChange,
    limit_falls::{LimitFalls, ended_limits_warning},
    open_connections::OpenConnections,
};

/// Limits by setting name. Times are in milliseconds, and sizes in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NamedLimits(BTreeMap<String, u64>);

impl NamedLimits {
    pub fn of(settings: &LimitSettings) -> Self {
        Self::from_fn(|key| settings.get(key))
    }

    fn from_fn(value: impl Fn(LimitKey) -> Option<u64>) -> Self {
        Self(limit_keys().filter_map(|(name, key)| Some((name.to_owned(), value(key)?))).collect())
    }

    fn get(&self, name: &str) -> Option<u64> {
        self.0.get(name).copied()
    }

    fn by_key(&self) -> BTreeMap<LimitKey, u64> {
        limit_keys().filter_map(|(name, key)| Some((key, self.get(name)?))).collect()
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

/// The cluster's limits, and those that one node would request after its next start.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct LimitPlan {
    in_force: NamedLimits,
    /// Lower values that wait for the end of `history.grace`.
    pending: NamedLimits,
    /// How long they have been pending.
    waited_ms: u64,
    /// The values that each voter currently requests, by node id. `null` if they are unknown.
    voters: BTreeMap<String, Option<NamedLimits>>,
    /// The values in the node's next settings.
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

    /// Builds the plan for a node of an older version, which reports only how its settings change. Such a node cannot
    /// tell a removed setting from its default, so no fall is certain.
    pub(crate) fn from_changes(in_force: &LimitSettings, changes: &[SettingChange]) -> Self {
        let written = changes.iter().filter_map(|change| Some((change.setting.clone(), change.to.clone()?))).collect();
        let config = FullConfig::read_known(&written);
        let next = config.limit_settings(&ExplicitDefaults::of(&config, |name| written.contains_key(name)));
        let mut next = NamedLimits::of(&next);
        next.0.retain(|name, _| written.contains_key(name));
        Self { in_force: NamedLimits::of(in_force), next, ..Self::default() }
    }

    fn is_from_older_version(&self) -> bool {
        self.voters.is_empty()
    }

    /// The schedule before the deploy. Time 0 is the start of the grace period, so the current time is `waited_ms`.
    fn current_schedule(&self) -> LimitSchedule {
        let in_force = self.in_force.by_key();
        let values = self.pending.by_key();
        LimitSchedule {
            pending: (!values.is_empty()).then_some(PendingFall { values, since: 0 }),
            ..LimitSchedule::from_fn(|key| in_force.get(&key).copied().unwrap_or(LimitSchedule::default().get(key)))
        }
    }

    /// The schedule if all voters had this node's next settings.
    fn schedule_if_all_agree(&self) -> LimitSchedule {
        self.current_schedule().with_voters(&[Some(self.next.settings())], self.waited_ms)
    }

    /// Corrects changes that came from comparing settings files. Each limit's entry is replaced by one that goes from
    /// the value in force to the eventual value. A limit that changes although the files are equal gets an entry too.
    pub(crate) fn correct_changes(&self, changes: &mut Vec<SettingChange>) {
        let eventual = self.schedule_if_all_agree().after_fall();
        for (name, key) in limit_keys() {
            let Some(in_force) = self.in_force.get(name) else { continue };
            let was_listed = changes.iter().any(|change| change.setting == name);
            changes.retain(|change| change.setting != name);
            let is_listed = match key {
                // A new cluster stores its grace period a moment after its start, which no deploy causes.
                LimitKey::Grace if !was_listed => eventual.get(key) < in_force,
                _ if key.is_history() => eventual.get(key) != in_force,
                // Such a limit keeps its value when its setting is removed, and the plan says so.
                _ => was_listed || eventual.get(key) != in_force,
            };
            if is_listed {
                changes.push(SettingChange {
                    setting: name.to_owned(),
                    from: Some(show_value(key, in_force)),
                    to: Some(show_value(key, eventual.get(key))),
                    open_connections: Some(OpenConnections::Stay),
                });
            }
        }
        changes.sort_by(|a, b| a.setting.cmp(&b.setting));
    }
}

pub fn is_cluster_limit(setting: &str) -> bool {
    limit_keys().any(|(name, _)| name == setting)
}

/// Returns warnings about the cluster's limits. `plans` holds the plan of each node in the deploy, by node id.
pub fn forecast_limits(plans: &BTreeMap<&str, &LimitPlan>) -> Vec<String> {
    // Every plan describes the cluster too. Prefer a plan that lists the voters, which older versions omit.
    let Some(fullest_plan) = plans.values().max_by_key(|plan| plan.voters.len()) else { return Vec::new() };
    let voters_after_deploy: Vec<_> = fullest_plan
        .voters
        .iter()
        .map(|(id, currently_requested)| match plans.get(id.as_str()) {
            Some(plan) => Some(plan.next.settings()),
            None => currently_requested.as_ref().map(NamedLimits::settings),
        })
        .collect();
    let current = fullest_plan.current_schedule();
    let now_ms = fullest_plan.waited_ms;
    let after_deploy = current.with_voters(&voters_after_deploy, now_ms);
    let after_grace = after_deploy.after_fall();

    let mut warnings = Vec::new();
    warnings.extend(LimitFalls::cancelled(&current, &after_deploy).map(|falls| falls.list("no longer falls")));
    warnings.extend(LimitFalls::between(&current, &after_deploy).map(|falls| falls.warning("with this deploy")));
    if let (Some(falls), Some(deadline)) = (LimitFalls::pending(&after_deploy), after_deploy.deadline()) {
        warnings.push(falls.pending_warning(deadline.saturating_sub(now_ms)));
    }
    for (id, plan) in plans {
        // One voter is enough to end a limit.
        let ended = ended_limits_warning(&plan.current_schedule(), &plan.schedule_if_all_agree());
        let ended = ended.map(|warning| format!("with this deploy, {warning}"));
        let possible_fall = possible_fall_warning(&after_grace, plan);
        for warning in ended.into_iter().chain(possible_fall).chain(removal_warnings(&after_grace, id, plan)) {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    warnings
}

/// Warns about each limit that node `id` no longer sets, and that keeps its value instead of returning to the default.
fn removal_warnings(after_grace: &LimitSchedule, id: &str, plan: &LimitPlan) -> Vec<String> {
    let defaults = LimitSchedule::default();
    let currently_requested = plan.voters.get(id).and_then(Option::as_ref);
    let warning = |(name, key): (&str, _)| {
        let next = plan.next.get(name);
        // An older version reports a removed setting as its default.
        if plan.is_from_older_version() && next == Some(defaults.get(key)) {
            return Some(format!("if {name} was only removed, the cluster keeps its current value"));
        }
        let is_removed = next.is_none() && currently_requested.is_some_and(|limits| limits.get(name).is_some());
        if !is_removed || after_grace.get(key) == defaults.get(key) {
            return None;
        }
        Some(format!(
            "{name} stays {}, because a removed setting keeps the cluster's value. To return to the default, set it to {}",
            show_value(key, after_grace.get(key)),
            show_value(key, defaults.get(key))
        ))
    };
    limit_keys().filter(|(_, key)| !key.is_history()).filter_map(warning).collect()
}

/// Warns about lower values in a plan that the other voters have not agreed to yet.
fn possible_fall_warning(after_grace: &LimitSchedule, plan: &LimitPlan) -> Option<String> {
    let current = plan.current_schedule();
    let if_all_agree = plan.schedule_if_all_agree();
    let requested = if_all_agree.after_fall();
    // Falls that this deploy causes anyway are already in `after_grace`, and have their own warning.
    let awaits_agreement = |key| requested.get(key) < after_grace.get(key);
    let with_possible_falls =
        LimitSchedule::from_fn(|key| if awaits_agreement(key) { requested.get(key) } else { current.get(key) });
    let when = match if_all_agree.grace_ms.max(after_grace.grace_ms) {
        0 => "as soon as all voters have these settings".to_owned(),
        grace_ms => format!("{} after all voters have these settings", show_value(LimitKey::Grace, grace_ms)),
    };
    LimitFalls::between(&current, &with_possible_falls).map(|falls| falls.warning(&when))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_cluster_without_its_grace_period_has_no_changes() {
        let next = NamedLimits::of(&FullConfig::default().limit_settings(&ExplicitDefaults::default()));
        let plan = LimitPlan::new(&LimitSchedule::default(), 0, BTreeMap::new(), next);
        let mut changes = Vec::new();
        plan.correct_changes(&mut changes);
        assert!(changes.is_empty());
    }
}
