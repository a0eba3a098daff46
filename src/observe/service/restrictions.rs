//! The settings by which a node refuses clients and events, and whether they are stricter than those of another node.
//!
//! This tells a stranger from a user. A client with an origin that no node allows says nothing about a deploy.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    config::{FullConfig, comparison::fingerprint, keys, value},
    packet::SOCKET_IO_PATH,
};

/// Causes of refusals that depend only on the client and on these settings. The main setting comes first.
const SETTINGS_BY_CAUSE: [(&str, &[&str]); 16] = [
    ("path", &["path"]),
    ("origin", &["origins", "auth"]),
    ("proxy_header", &["proxy-protocol", "trusted-proxies"]),
    ("namespace", &["namespaces", "workers.namespaces", "auth"]),
    ("address_limit", &["limits.connections-per-address", "trusted-proxies", "proxy-protocol"]),
    ("user_limit", &["limits.connections-per-user", "jwt.user-claim"]),
    ("issuer", &["jwt.issuer"]),
    ("audience", &["jwt.audience"]),
    ("rights", &["rights.namespaces", "jwt.namespaces-claim", "hook.url"]),
    ("hook", &["hook.url"]),
    ("backend", &["backend.url"]),
    ("forbidden", &["rights.rooms", "rights.read", "jwt.rooms-claim", "jwt.read-claim", "hook.url"]),
    ("unknown_event", &["can"]),
    ("bad_request", &["text-type"]),
    ("too_large", &["limits.text", "limits.packet"]),
    ("rate_limited", &["limits.events", "limits.history-per-user"]),
];

/// Lists that allow nothing while they are empty. The others then allow everything.
const EMPTY_MEANS_NONE: [&str; 2] = ["rights.rooms", "rights.read"];

/// The values of these settings, by name. An earlier version reports only some of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Restrictions(pub BTreeMap<String, String>);

impl Restrictions {
    pub fn of(config: &FullConfig) -> Self {
        let mut values = BTreeMap::new();
        for key in SETTINGS_BY_CAUSE.iter().flat_map(|(_, names)| *names).flat_map(|name| keys::find_full(name)) {
            let value = match key.name {
                "limits.packet" => config.limits.packet_bytes().to_string(),
                // A URL may contain a secret.
                _ if key.kind == "URL" => fingerprint(&(key.show)(config)),
                _ => (key.show)(config),
            };
            values.insert(key.name.to_owned(), value);
        }
        Self(values)
    }

    /// True if these settings refuse for `cause` what those of `other` accept. `None` if settings cannot tell.
    pub fn is_stricter_than(&self, other: &Self, cause: &str) -> Option<bool> {
        let (_, names) = SETTINGS_BY_CAUSE.iter().find(|(known, _)| *known == cause)?;
        let compare = |name: &&str| Some(is_stricter(name, self.0.get(*name)?, other.0.get(*name)?));
        let is_main_stricter = compare(names.first()?)?;
        // A first list of origins is meant to refuse strangers.
        if is_main_stricter && cause == "origin" && other.0.get("origins")? == "*" {
            return None;
        }
        Some(is_main_stricter || names.iter().any(|name| compare(name) == Some(true)))
    }
}

/// A limit is stricter if it is lower, and any other value if it lacks an item.
fn is_stricter(setting: &str, own: &str, other: &str) -> bool {
    if setting.starts_with("limits.") {
        return value::bytes::parse(own).ok() < value::bytes::parse(other).ok();
    }
    let is_always_allowed = match setting {
        "path" => other == SOCKET_IO_PATH,
        "text-type" => own == "any",
        _ => other.is_empty() && EMPTY_MEANS_NONE.contains(&setting),
    };
    let allows = |item| own.split(',').any(|own| own == item || own == "*");
    !is_always_allowed && !other.split(',').all(allows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_exists() {
        let known = Restrictions::of(&FullConfig::default());
        for name in SETTINGS_BY_CAUSE.iter().flat_map(|(_, names)| *names) {
            assert!(known.0.contains_key(*name), "{name}");
        }
    }

    #[test]
    fn only_a_lower_limit_or_a_missing_item_is_stricter() {
        for (setting, strict, lenient) in [
            ("limits.text", "64KiB", "1MiB"),
            ("limits.events", "9", "10"),
            ("origins", "https://a", "https://b,https://a"),
            ("origins", "https://a", "*"),
            ("path", "/socket.io", "/ws"),
            ("rights.read", "", "news"),
            ("text-type", "string", "any"),
        ] {
            assert!(is_stricter(setting, strict, lenient), "{setting}");
            assert!(!is_stricter(setting, lenient, strict) && !is_stricter(setting, strict, strict), "{setting}");
        }
    }
}
