//! Effect of a changed setting on the connections that stay open in an upgrade in place.
//!
//! The rule: after an upgrade in place, every client can do exactly what it could do after a restart. When in doubt, a
//! setting declares [`OpenConnections::Reconnect`].

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{FullConfig, keys::FULL_KEYS};

/// What a change of a setting means for open connections. The table of settings declares it for each.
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
    let changed = FULL_KEYS.iter().filter(|key| (key.show)(before) != (key.show)(now));
    let mut effects: BTreeMap<_, _> = changed.map(|key| (key.name, key.open_connections())).collect();
    // A client learns the size of a packet in its handshake, and that size may follow from `limits.text`.
    if before.limits.packet_bytes() != now.limits.packet_bytes() {
        effects.entry("limits.text").and_modify(|effect| *effect = OpenConnections::Reconnect);
    }
    effects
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
        assert_eq!(effects(&[("ping.interval", "25000ms"), ("of.a-later-version", "1")]), []);
    }

    #[test]
    fn limit_of_a_text_makes_all_reconnect_only_if_the_size_of_a_packet_follows() {
        assert_eq!(effects(&[("limits.text", "1KiB")]), [("limits.text", Recheck)]);
        assert_eq!(effects(&[("limits.text", "512KiB")]), [("limits.text", Reconnect)]);
    }
}
