//! Settings that limit the replicated state. The whole cluster shares one value for each.
//!
//! A node always asks for its `history` settings, even for their defaults, which delete nothing. For the other limits,
//! it matters whether the node set them explicitly: an unset one keeps the cluster's value.

use std::time::Duration;

use moim_raft::{
    command::{ExplicitLimits, Limit, Limits, NO_LIMIT},
    internal::{LimitKey, LimitSchedule, LimitSettings},
};

use super::{
    Config, FullConfig,
    keys::{FULL_KEYS, Role},
    value,
};

/// The delay before a lower history limit takes effect. The cluster shares it too, although it is not a [`Limit`].
const GRACE_SETTING: &str = "history.grace";

fn cluster_limits() -> impl Iterator<Item = (&'static str, Limit)> {
    let mut limits = Vec::new();
    for key in FULL_KEYS {
        let limit = key.roles().iter().find_map(|role| match role {
            Role::ClusterLimit(limit) => Some(*limit),
            _ => None,
        });
        limits.extend(limit.map(|limit| (key.name, limit)));
    }
    limits.sort_by_key(|(_, limit)| *limit);
    limits.into_iter()
}

/// Yields every value that the voters agree on (the limits and the grace period), with its setting's name.
pub(crate) fn limit_keys() -> impl Iterator<Item = (&'static str, LimitKey)> {
    let limits = cluster_limits().map(|(name, limit)| (name, LimitKey::Limit(limit)));
    limits.chain([(GRACE_SETTING, LimitKey::Grace)])
}

/// Records explicitly given settings, because a [`Config`] alone cannot tell an explicit default from an unset value.
#[derive(Clone, Debug, Default)]
pub struct ExplicitDefaults {
    /// The cluster limits that were given their default value.
    limits: Vec<Limit>,
    /// True if `origins` was given, with any value.
    pub(crate) has_origins: bool,
    /// The settings that no source gave. Empty if the sources are not known, as after a rollback.
    pub(crate) unset: Vec<&'static str>,
    /// True if a container file has chosen `rights.rooms`, rather than the operator.
    pub(crate) has_preset_rooms: bool,
}

impl ExplicitDefaults {
    pub(crate) fn of(config: &Config, is_given: impl Fn(&str) -> bool) -> Self {
        let given = cluster_limits().filter(|(name, limit)| is_given(name) && config.has_default(*limit));
        Self {
            limits: given.map(|(_, limit)| limit).collect(),
            has_origins: is_given("origins"),
            unset: FULL_KEYS.iter().map(|key| key.name).filter(|name| !is_given(name)).collect(),
            has_preset_rooms: false,
        }
    }
}

impl Config {
    /// The limits for a new cluster that this node forms.
    pub(crate) fn initial_limits(&self) -> Limits {
        Limits::from_fn(|limit| self.limit(limit))
    }

    /// The limits that this node asks for.
    pub(crate) fn explicit_limits(&self, defaults: &ExplicitDefaults) -> ExplicitLimits {
        let is_explicit = |limit: &Limit| {
            LimitKey::Limit(*limit).is_history() || !self.has_default(*limit) || defaults.limits.contains(limit)
        };
        let limits = cluster_limits().map(|(_, limit)| limit);
        limits.filter(is_explicit).map(|limit| (limit, self.limit(limit))).collect()
    }

    fn has_default(&self, limit: Limit) -> bool {
        self.limit(limit) == Limits::default().get(limit)
    }

    fn limit(&self, limit: Limit) -> u64 {
        match limit {
            Limit::HistorySize => self.history.size as u64,
            Limit::HistoryTtl => millis(self.history.ttl),
            Limit::HistoryBytes => self.history.bytes as u64,
            Limit::MidWindow => millis(self.mid.window),
            Limit::MidsPerUser => self.mid.per_user as u64,
            Limit::RoomsPerUser => self.limits.rooms_per_user as u64,
            Limit::SessionsPerUser => self.limits.sessions_per_user as u64,
            Limit::PresenceLimit => self.presence.limit as u64,
        }
    }
}

impl FullConfig {
    /// The limits and the grace period that this node asks for.
    pub(crate) fn limit_settings(&self, defaults: &ExplicitDefaults) -> LimitSettings {
        LimitSettings { limits: self.explicit_limits(defaults), grace_ms: Some(millis(self.history_grace)) }
    }

    /// Describes each setting that differs from the cluster's value, unless that value is about to be lowered.
    pub(crate) fn limit_differences(&self, defaults: &ExplicitDefaults, cluster: &LimitSchedule) -> Vec<String> {
        let explicit = self.limit_settings(defaults);
        let unset = LimitSchedule::default();
        let difference = |(name, key)| {
            let node_value = explicit.get(key);
            let cluster_value = cluster.get(key);
            if node_value.unwrap_or(unset.get(key)) == cluster_value || cluster.pending_value(key).is_some() {
                return None;
            }
            let here = node_value.map_or("not set".to_owned(), |number| show_value(key, number));
            Some(format!("{name} is {here} here and {} there", show_value(key, cluster_value)))
        };
        limit_keys().filter_map(difference).collect()
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(NO_LIMIT)
}

pub(super) fn show_value(key: LimitKey, number: u64) -> String {
    match key {
        LimitKey::Limit(limit) => show_limit(limit, number),
        LimitKey::Grace => value::duration::show(&Duration::from_millis(number)),
    }
}

/// Formats a limit in its setting's syntax.
pub(crate) fn show_limit(limit: Limit, number: u64) -> String {
    match limit {
        _ if number == NO_LIMIT => value::NO_LIMIT.to_owned(),
        Limit::HistoryTtl | Limit::MidWindow => value::duration::show(&Duration::from_millis(number)),
        Limit::HistoryBytes => value::bytes::show(&number.try_into().unwrap_or(usize::MAX)),
        _ => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Settings, keys};

    fn from_variables(variables: &[(&str, &str)]) -> (Config, ExplicitDefaults) {
        let variables = variables.iter().map(|(name, text)| (keys::find(name).unwrap().variable(), (*text).to_owned()));
        let settings = Settings::default().environment(variables).unwrap();
        let defaults = settings.explicit_defaults();
        (settings.finish().unwrap(), defaults)
    }

    const NO_HISTORY_LIMITS: [(Limit, u64); 3] =
        [(Limit::HistorySize, NO_LIMIT), (Limit::HistoryTtl, NO_LIMIT), (Limit::HistoryBytes, NO_LIMIT)];

    #[test]
    fn node_without_settings_asks_for_no_history_limit_and_a_day_of_grace() {
        let settings = FullConfig::default().limit_settings(&ExplicitDefaults::default());
        assert_eq!(settings, LimitSettings { limits: NO_HISTORY_LIMITS.into(), grace_ms: Some(86_400_000) });

        let (config, defaults) =
            from_variables(&[("history.size", "none"), ("history.ttl", "None"), ("history.bytes", " none")]);
        assert_eq!(config.explicit_limits(&defaults), settings.limits);
    }

    #[test]
    fn another_default_is_explicit_only_if_it_was_written() {
        for (name, limit) in cluster_limits().filter(|(_, limit)| !LimitKey::Limit(*limit).is_history()) {
            let [empty, written] = ["", keys::find(name).unwrap().default].map(|text| {
                let (config, defaults) = from_variables(&[(name, text)]);
                config.explicit_limits(&defaults).get(&limit).copied()
            });
            assert_eq!([empty, written], [None, Some(Limits::default().get(limit))], "{name}");
        }
    }

    #[test]
    fn a_field_that_an_application_changes_is_explicit() {
        let mut config = Config::default();
        config.limits.rooms_per_user = 5;
        assert_eq!(config.explicit_limits(&Default::default()).get(&Limit::RoomsPerUser), Some(&5));
    }

    #[test]
    fn every_setting_that_bounds_the_state_is_compared() {
        let (config, defaults) = from_variables(&[("history.size", "5000"), ("history.ttl", "7d")]);
        let config = FullConfig::from(config);
        let schedule = |limits, grace_ms| LimitSchedule { limits, grace_ms, pending: None };
        let same = schedule(config.initial_limits(), 86_400_000);
        assert_eq!(config.limit_differences(&defaults, &same), Vec::<String>::new());

        let other_limits = Limits { history_ttl_ms: 60_000, history_bytes: 1 << 20, ..Limits::from_fn(|_| 10) };
        let other_grace_ms = 10;
        let all_different = schedule(other_limits, other_grace_ms);
        let differences = config.limit_differences(&defaults, &all_different);
        assert_eq!(differences.len(), limit_keys().count(), "{differences:?}");
        assert_eq!(
            differences[..3],
            [
                "history.size is 5000 here and 10 there",
                "history.ttl is 7d here and 1m there",
                "history.bytes is none here and 1MiB there"
            ]
        );
    }

    #[test]
    fn limits_that_contradict_each_other_cause_warnings() {
        let warnings = |(config, _): (Config, ExplicitDefaults)| config.warnings();
        for only_limit in [("history.size", "100000"), ("history.bytes", "4MiB")] {
            assert_eq!(warnings(from_variables(&[only_limit])), Vec::<String>::new());
        }
        for pair in [
            [("history.size", "100000"), ("history.bytes", "4MiB")],
            [("history.ttl", "1h"), ("session.ttl", "2h")],
            [("limits.packet", "2KiB"), ("limits.text", "4KiB")],
            [("limits.history-per-user", "2KiB"), ("limits.text", "4KiB")],
        ] {
            let warnings = warnings(from_variables(&pair)).concat();
            assert!(pair.iter().all(|(name, _)| warnings.contains(name)), "{pair:?}: {warnings}");
        }
    }
}
