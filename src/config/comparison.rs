//! Compares the settings of two processes, by a fingerprint or by a list of changes that shows no secrets.

use std::collections::BTreeMap;

use moim_raft::{command::bytes_to_url_safe_chars, user_file};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{
    FullConfig,
    keys::{self, FULL_KEYS, FullKey, Role},
    open_connections::{OpenConnections, effects_of_changes},
};

const FINGERPRINT_BYTES: usize = 8;

/// A setting whose value changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingChange {
    pub setting: String,
    /// The current value, without secrets. `null` if the running version does not know the setting.
    pub from: Option<String>,
    /// The new value, without secrets. It equals `from` if only a hidden part changes.
    pub to: Option<String>,
    /// The effect on open connections in an upgrade in place. `null` if the running version does not know the setting.
    pub open_connections: Option<OpenConnections>,
}

/// Hashes the *rules*, the settings that decide whether a node accepts a client or event. For files, it counts only
/// whether they are set, because paths may differ between nodes.
pub(crate) fn rules_fingerprint(config: &FullConfig) -> String {
    let line = |key: &FullKey| {
        let value = (key.show)(config);
        let compared = if names_files(key) { value.is_empty().to_string() } else { value };
        format!("{}={compared}\n", key.name)
    };
    fingerprint(&FULL_KEYS.iter().filter(|key| key.has_role(Role::Rule)).map(line).collect::<String>())
}

pub(crate) fn fingerprint(text: &str) -> String {
    bytes_to_url_safe_chars(&Sha256::digest(text)[..FINGERPRINT_BYTES])
}

fn names_files(key: &FullKey) -> bool {
    key.kind.starts_with("FILE")
}

/// Lists the settings that differ between `now` and `next`, which is another binary's [`FullConfig::written`] output.
/// `next_given` names that binary's non-default settings. `needed_connections` is for the node's current clients.
pub(crate) fn setting_changes(
    now: &FullConfig,
    next: &BTreeMap<String, String>,
    next_given: &[String],
    needed_connections: usize,
) -> Vec<SettingChange> {
    let effects = effects_of_changes(now, &FullConfig::read_known(next), needed_connections);
    let change = |(name, value): (&String, &String)| match keys::find_full(name) {
        Ok(key) => {
            let current = (key.show)(now);
            (current != *value).then(|| SettingChange {
                setting: name.clone(),
                from: Some(without_secrets(key, &current)),
                to: Some(without_secrets(key, value)),
                open_connections: Some(effects.get(key.name).copied().unwrap_or(OpenConnections::Stay)),
            })
        }
        // This version does not know the setting, so it omits the value, which could be a secret.
        Err(_) => next_given.contains(name).then(|| SettingChange { setting: name.clone(), ..Default::default() }),
    };
    next.iter().filter_map(change).collect()
}

/// Hides a secret that was pasted in place of a file name.
pub fn without_pasted_secret(key: &FullKey, value: &str) -> String {
    let is_file = |name: &str| names_files(key) && !name.is_empty() && !name.contains("://");
    let shown = |name: &str| if is_file(name) { user_file::redacted_path(name.as_ref()) } else { name.to_owned() };
    value.split(',').map(shown).collect::<Vec<_>>().join(",")
}

/// Like [`without_pasted_secret`], but also hides a URL's path and query, since services put secrets in both.
fn without_secrets(key: &FullKey, value: &str) -> String {
    match key.kind {
        "URL" => url_origin(value),
        _ if names_files(key) => {
            without_pasted_secret(key, value).split(',').map(url_origin).collect::<Vec<_>>().join(",")
        }
        _ => value.to_owned(),
    }
}

/// Strips a URL's path and query. Any other text is returned unchanged.
pub(crate) fn url_origin(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    match rest.split_once(['/', '?', '#']) {
        Some((host, _)) => format!("{scheme}://{host}/…"),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(settings: &[(&str, &str)]) -> FullConfig {
        FullConfig::read_back(&settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect())
            .expect("valid")
    }

    #[test]
    fn each_setting_declares_whether_it_is_a_rule() {
        for key in FULL_KEYS {
            assert_ne!(key.has_role(Role::Rule), key.has_role(Role::NoRule), "{}", key.name);
        }
    }

    #[test]
    fn urls_and_file_names_are_never_broadcast() {
        for key in FULL_KEYS.iter().filter(|key| key.has_role(Role::Broadcast)) {
            assert!(key.kind != "URL" && !names_files(key), "{}", key.name);
        }
    }

    #[test]
    fn nodes_of_one_deploy_have_the_same_rules() {
        let rules = |settings| rules_fingerprint(&with(settings));
        let baseline = rules(&[("tls.cert", "a.pem")]);
        assert_eq!(baseline, rules(&[("tls.cert", "b.pem"), ("name", "b"), ("history.size", "5")]));
        assert_ne!(baseline, rules(&[]));
        assert_ne!(baseline, rules(&[("tls.cert", "a.pem"), ("jwt.issuer", "x")]));
    }

    #[test]
    fn changes_show_no_secret() {
        let now = with(&[("hook.url", "https://app.example/who?key=secret")]);
        let pasted = "secret".repeat(8);
        let keys = format!("https://login.example/secret,{pasted}");
        let mut next =
            with(&[("hook.url", "https://app.example/secret"), ("jwt.keys", &keys), ("can", "none")]).written();
        // Two settings that only a later version knows.
        next.extend(["later.given", "later.default"].map(|name| (name.to_owned(), "secret".to_owned())));
        let changes = setting_changes(&now, &next, &["later.given".to_owned()], 0);
        let names: Vec<_> = changes.iter().map(|change| change.setting.as_str()).collect();
        assert_eq!(names, ["can", "hook.url", "jwt.keys", "later.given"]);
        assert_eq!(changes[0].open_connections, Some(OpenConnections::Reconnect));
        assert_eq!(changes[1].to.as_deref(), Some("https://app.example/…"));
        // The placeholder for a pasted secret contains the word too.
        let text = format!("{changes:?}").replace("the secret itself", "");
        assert!(!text.contains("secret"), "{text}");
    }
}
