//! Effect of a changed setting on the connections that stay open in an upgrade in place.
//!
//! The rule: after an upgrade in place, every client can do exactly what it could do after a restart. When in doubt, a
//! setting declares [`OpenConnections::Reconnect`].

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Ability, FullConfig,
    keys::{FULL_KEYS, FullKey},
};

/// Effect of a changed setting on open connections. The table of settings declares it for each setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OpenConnections {
    /// They stay. The new value applies to them too, or does not concern them.
    Stay,
    /// They are checked again. Those that the new value does not admit reconnect.
    Recheck,
    /// They reconnect and recover.
    Reconnect,
}

/// The settings that differ between two processes of a node, each with its effect.
pub(crate) fn effects_of_changes(before: &FullConfig, now: &FullConfig) -> BTreeMap<&'static str, OpenConnections> {
    let changed = FULL_KEYS.iter().filter(|key| items(key, before) != items(key, now));
    let mut effects: BTreeMap<_, _> = changed.map(|key| (key.name, key.open_connections())).collect();
    // A client learns the size of a packet and its abilities only when it connects. Other settings may change them too.
    let derived = [
        ("limits.text", before.limits.packet_bytes() != now.limits.packet_bytes()),
        ("relay", usable_abilities(before) != usable_abilities(now)),
    ];
    for (setting, _) in derived.into_iter().filter(|(_, differs)| *differs) {
        effects.entry(setting).and_modify(|effect| *effect = OpenConnections::Reconnect);
    }
    effects
}

/// The value of a setting. The order of a list means nothing to clients.
fn items(key: &FullKey, config: &FullConfig) -> BTreeSet<String> {
    let value = (key.show)(config);
    if key.many { value.split(',').map(str::to_owned).collect() } else { BTreeSet::from([value]) }
}

fn usable_abilities(config: &FullConfig) -> [bool; Ability::ALL.len()] {
    Ability::ALL.map(|ability| config.can.contains(&ability) && ability.has_usable_event(&config.relay, |_| true))
}

#[cfg(test)]
mod tests {
    use super::{OpenConnections::*, *};

    fn effects(settings: &[(&str, &str)]) -> Vec<(&'static str, OpenConnections)> {
        let written = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        effects_of_changes(&FullConfig::default(), &FullConfig::read_known(&written)).into_iter().collect()
    }

    #[test]
    fn each_change_has_its_declared_effect() {
        let changes = [("auth", "jwt"), ("log.filter", "debug"), ("namespaces", "/")];
        assert_eq!(effects(&changes), [("auth", Reconnect), ("log.filter", Stay), ("namespaces", Recheck)]);
    }

    #[test]
    fn another_spelling_or_an_unknown_setting_is_no_change() {
        assert_eq!(
            effects(&[
                ("ping.interval", "25000ms"),
                ("hook.headers", "authorization,cookie"),
                ("of.a-later-version", "1")
            ]),
            []
        );
    }

    #[test]
    fn relayed_event_makes_all_reconnect_only_if_it_replaces_an_ability() {
        assert_eq!(effects(&[("relay", "cursor")]), [("relay", Recheck)]);
        assert_eq!(effects(&[("relay", "react")]), [("relay", Reconnect)]);
    }

    #[test]
    fn limit_of_a_text_makes_all_reconnect_only_if_the_size_of_a_packet_follows() {
        assert_eq!(effects(&[("limits.text", "1KiB")]), [("limits.text", Recheck)]);
        assert_eq!(effects(&[("limits.text", "512KiB")]), [("limits.text", Reconnect)]);
    }
}
