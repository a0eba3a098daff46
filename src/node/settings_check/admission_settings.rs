//! Compares the settings that decide which clients are admitted. Each node has its own, so the nodes broadcast theirs,
//! and each node logs where another one differs.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use crate::{
    auth::Authenticator,
    config::{FullConfig, keys},
    peer::PeerNotice,
    socketio::{Hub, TargetNodes},
};
use parking_lot::Mutex;

/// Settings that are compared by their text. Addresses are not among them, because they may hold a secret.
const COMPARED_ACCESS_SETTINGS: [&str; 17] = [
    "auth",
    "can",
    "user-info",
    "jwt.issuer",
    "jwt.audience",
    "jwt.leeway",
    "jwt.guests",
    "hook.headers",
    "hook.keep",
    "backend.check",
    "backend.forward",
    "rights.namespaces",
    "rights.rooms",
    "rights.read",
    "origins",
    "path",
    "workers.namespaces",
];
/// Setting whose keys are compared by a fingerprint: the files may have different names.
const JWT_KEYS_SETTING: &str = "jwt.keys";
/// Minimum interval between two broadcasts of the settings.
const SETTINGS_BROADCAST_INTERVAL: Duration = Duration::from_secs(10);

/// Compares the access settings of this node with those of the others.
#[derive(Default)]
pub struct AccessSettingsChecker {
    sent_at: Mutex<Option<Instant>>,
    /// Differences of each other node, by its name, and whether they were received more than once.
    differences: Mutex<HashMap<String, (Vec<String>, bool)>>,
}

impl AccessSettingsChecker {
    /// Broadcasts this node's settings, at most once per `SETTINGS_BROADCAST_INTERVAL`. Call it periodically.
    pub fn broadcast(&self, config: &FullConfig, auth: &Authenticator, hub: &Hub) {
        let mut sent_at = self.sent_at.lock();
        if sent_at.is_none_or(|sent_at| sent_at.elapsed() >= SETTINGS_BROADCAST_INTERVAL) {
            *sent_at = Some(Instant::now());
            // An error means that the lists are too long for a message. Then they are not compared.
            let notice =
                PeerNotice::Access { node: config.name.clone(), settings: comparable_access_settings(config, auth) };
            hub.tell(TargetNodes::Everywhere, &notice).ok();
        }
    }

    /// True if the last settings of any other node differ from this one's. `None` if none has broadcast its settings yet.
    pub fn has_differences(&self) -> Option<bool> {
        self.differences.lock().values().map(|(found, _)| !found.is_empty()).max()
    }

    /// Compares the settings of another node with this one's. Logs a difference once, when it is received for the
    /// second time, because keys are rotated on one node after the other.
    pub fn compare_with_peer(
        &self,
        config: &FullConfig,
        auth: &Authenticator,
        node: String,
        theirs: &[(String, String)],
    ) {
        let differs = |(name, own): (String, String)| {
            let (_, there) = theirs.iter().find(|(known, there)| *known == name && *there != own)?;
            Some(match &*name {
                JWT_KEYS_SETTING => format!("{name} holds other keys there"),
                _ => format!("{name} is \"{own}\" here and \"{there}\" there"),
            })
        };
        let found: Vec<String> = comparable_access_settings(config, auth).into_iter().filter_map(differs).collect();
        let mut differences = self.differences.lock();
        let before = differences.get(&node).filter(|(before, _)| *before == found);
        if !found.is_empty() && before.is_some_and(|(_, again)| !again) {
            tracing::warn!(
                "{node} does not admit the same clients as this node: {}. Give all nodes the same",
                found.join(", ")
            );
        }
        let again = before.is_some();
        differences.insert(node, (found, again));
    }
}

fn comparable_access_settings(config: &FullConfig, auth: &Authenticator) -> Vec<(String, String)> {
    let compared = COMPARED_ACCESS_SETTINGS.iter().filter_map(|name| keys::find_full(name).ok());
    let shown = compared.map(|key| (key.name.to_owned(), (key.show)(config)));
    shown.chain([(JWT_KEYS_SETTING.to_owned(), auth.fingerprint())]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Rights};

    #[test]
    fn node_with_different_rights_is_detected() {
        let (own, access) = (FullConfig::default(), AccessSettingsChecker::default());
        let auth = Authenticator::open(&own).unwrap();
        assert_eq!(comparable_access_settings(&own, &auth).len(), COMPARED_ACCESS_SETTINGS.len() + 1);
        let compare = |rooms: &str| {
            let rights = Rights { rooms: vec![rooms.to_owned()], ..own.rights.clone() };
            access.compare_with_peer(
                &own,
                &auth,
                "b".to_owned(),
                &comparable_access_settings(&Config { rights, ..own.base.clone() }.into(), &auth),
            );
            access.differences.lock()["b"].clone()
        };
        let difference = vec!["rights.rooms is \"*\" here and \"lobby\" there".to_owned()];
        assert_eq!(compare("lobby"), (difference.clone(), false));
        assert_eq!(compare("lobby"), (difference, true));
        assert_eq!(compare("*"), (Vec::new(), false));
    }

    #[test]
    fn node_with_other_namespaces_of_workers_is_detected() {
        let (own, mut other, access) = (FullConfig::default(), FullConfig::default(), AccessSettingsChecker::default());
        let auth = Authenticator::open(&own).unwrap();
        other.workers.namespaces = vec!["/app".to_owned()];
        access.compare_with_peer(&own, &auth, "b".to_owned(), &comparable_access_settings(&other, &auth));
        assert_eq!(access.differences.lock()["b"].0, [r#"workers.namespaces is "" here and "/app" there"#]);
    }

    #[test]
    fn keys_are_compared_and_not_the_names_of_their_files() {
        let folder = tempfile::tempdir().unwrap();
        let open = |files: &[(&str, &str)]| {
            let mut config = FullConfig::default();
            for (name, secret) in files {
                let path = folder.path().join(name);
                std::fs::write(&path, secret.repeat(32)).unwrap();
                config.jwt.keys.push(path.display().to_string());
            }
            (Authenticator::open(&config).unwrap(), config)
        };
        let ((here, config), access) = (open(&[("a", "x"), ("b", "y")]), AccessSettingsChecker::default());
        let differences = |there: &[(&str, &str)]| {
            let (there, of_it) = open(there);
            access.compare_with_peer(&config, &here, "b".to_owned(), &comparable_access_settings(&of_it, &there));
            access.differences.lock()["b"].0.clone()
        };
        assert_eq!(differences(&[("c", "y"), ("d", "x")]), [""; 0]);
        assert_eq!(differences(&[("c", "y")]), ["jwt.keys holds other keys there"]);
    }
}
