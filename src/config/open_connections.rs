//! Decides how a changed setting affects the connections that stay open during an upgrade in place.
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
use crate::packet::SOCKET_IO_PATH;

/// How changing a setting affects open connections. Each setting declares one of these effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OpenConnections {
    /// Connections stay open. The new value either applies to them too, or does not concern them.
    Stay,
    /// Connections are checked again, and clients that the new value does not admit reconnect.
    Recheck,
    /// Clients reconnect and recover.
    Reconnect,
}

/// How many connections these clients may need at once. A polling client needs a second one while it sends.
pub(crate) fn needed_connections(websockets: usize, polling_sessions: usize) -> usize {
    websockets + 2 * polling_sessions
}

/// Returns each setting that differs between a node's old and new process, with its effect. `connections` is how many
/// the node's clients [need](needed_connections).
pub(crate) fn effects_of_changes(
    before: &FullConfig,
    now: &FullConfig,
    connections: usize,
) -> BTreeMap<&'static str, OpenConnections> {
    let changed = FULL_KEYS.iter().filter(|key| value_as_set(key, before) != value_as_set(key, now));
    let mut effects: BTreeMap<_, _> = changed.map(|key| (key.name, key.open_connections())).collect();
    let abilities = |config: &FullConfig| Ability::usable_names(&config.can, &config.relay, |_| true);
    let mut reconnect_if = |setting: &'static str, affects_all_clients: bool| {
        if affects_all_clients && let Some(effect) = effects.get_mut(setting) {
            *effect = OpenConnections::Reconnect;
        }
    };
    // Clients learn the packet size and their abilities only on connect, and these settings can affect them.
    reconnect_if("limits.text", before.limits.packet_bytes() != now.limits.packet_bytes());
    reconnect_if("relay", abilities(before) != abilities(now));
    // Only the default path is still served after a change.
    reconnect_if("path", before.path != SOCKET_IO_PATH);
    // Polling clients have no connection yet, so it is unknown which clients a lower limit would exclude.
    reconnect_if("limits.connections", now.limits.connections < before.limits.connections.min(connections));
    effects
}

/// The order of a list does not matter to clients, so values are compared as sets.
fn value_as_set(key: &FullKey, config: &FullConfig) -> BTreeSet<String> {
    let value = (key.show)(config);
    if key.many { value.split(',').map(str::to_owned).collect() } else { BTreeSet::from([value]) }
}

#[cfg(test)]
mod tests {
    use super::{OpenConnections::*, *};

    /// The node's clients need 10 connections.
    fn effects(settings: &[(&str, &str)]) -> Vec<(&'static str, OpenConnections)> {
        let written = settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        effects_of_changes(&FullConfig::default(), &FullConfig::read_known(&written), needed_connections(4, 3))
            .into_iter()
            .collect()
    }

    #[test]
    fn each_change_has_its_declared_effect() {
        let changes = [("auth", "jwt"), ("log.filter", "debug"), ("namespaces", "/a")];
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
    fn new_path_makes_all_reconnect_only_if_the_old_one_is_no_longer_served() {
        assert_eq!(effects(&[("path", "/ws")]), [("path", Recheck)]);
        let before = FullConfig { path: "/ws".to_owned(), ..FullConfig::default() };
        assert_eq!(effects_of_changes(&before, &FullConfig::default(), 0)["path"], Reconnect);
    }

    #[test]
    fn lower_connection_limit_makes_all_reconnect_only_if_they_do_not_fit() {
        assert_eq!(effects(&[("limits.connections", "10")]), [("limits.connections", Recheck)]);
        assert_eq!(effects(&[("limits.connections", "9")]), [("limits.connections", Reconnect)]);
    }

    #[test]
    fn text_limit_makes_all_reconnect_only_if_it_changes_the_packet_size() {
        assert_eq!(effects(&[("limits.text", "1KiB")]), [("limits.text", Recheck)]);
        assert_eq!(effects(&[("limits.text", "512KiB")]), [("limits.text", Reconnect)]);
    }
}
