//! Compares the *access settings*, which decide which clients are admitted. They are not replicated, so each node
//! broadcasts its own and warns about any node that differs.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    auth::Authenticator,
    config::{
        FullConfig,
        keys::{FULL_KEYS, Role},
    },
    peer::PeerNotice,
    socketio::{Hub, TargetNodes},
};
use parking_lot::Mutex;

/// This setting is compared by a fingerprint of its keys, because the files may have different names.
const JWT_KEYS_SETTING: &str = "jwt.keys";
const SETTINGS_BROADCAST_INTERVAL: Duration = Duration::from_secs(10);

/// Stop warning about a node that has not broadcast for this long, because it is down or was removed.
const DIFFERENCES_TTL: Duration = SETTINGS_BROADCAST_INTERVAL.saturating_mul(3);

/// How another node's last broadcast differs from this node's settings.
struct PeerDifferences {
    descriptions: Vec<String>,
    /// True if the previous broadcast had the same differences. Keys are rotated one node at a time, so a difference
    /// that is seen only once causes no warning.
    is_repeated: bool,
    received_at: Instant,
}

impl PeerDifferences {
    fn warning(&self, node: &str) -> Option<String> {
        let is_current =
            self.is_repeated && !self.descriptions.is_empty() && self.received_at.elapsed() < DIFFERENCES_TTL;
        let descriptions = self.descriptions.join(", ");
        is_current.then(|| {
            format!(
                "{node} does not admit the same clients as this node: {descriptions}. Give all nodes the same settings"
            )
        })
    }
}

#[derive(Default)]
pub struct AccessSettingsChecker {
    sent_at: Mutex<Option<Instant>>,
    /// Keyed by node name.
    differences: Mutex<BTreeMap<String, PeerDifferences>>,
}

impl AccessSettingsChecker {
    /// Broadcasts this node's settings, at most once per `SETTINGS_BROADCAST_INTERVAL`. Call it periodically.
    pub fn broadcast(&self, config: &FullConfig, auth: &Authenticator, hub: &Hub) {
        let mut sent_at = self.sent_at.lock();
        if sent_at.is_none_or(|sent_at| sent_at.elapsed() >= SETTINGS_BROADCAST_INTERVAL) {
            *sent_at = Some(Instant::now());
            let notice =
                PeerNotice::Access { node: config.name.clone(), settings: comparable_access_settings(config, auth) };
            // An error means that the settings are too large for a message. They are then not compared.
            hub.tell(TargetNodes::Everywhere, &notice).ok();
        }
    }

    /// True if any other node's last broadcast differs from this node's settings. `None` if no node has broadcast yet.
    pub fn has_differences(&self) -> Option<bool> {
        let differences = self.differences.lock();
        if differences.is_empty() {
            return None;
        }
        Some(differences.values().any(|peer| !peer.descriptions.is_empty()))
    }

    pub fn warnings(&self) -> Vec<String> {
        self.differences.lock().iter().filter_map(|(node, peer)| peer.warning(node)).collect()
    }

    /// Compares another node's settings, given as names and values, with this node's. Logs each warning once.
    pub fn compare_with_peer(
        &self,
        config: &FullConfig,
        auth: &Authenticator,
        node: String,
        theirs: &[(String, String)],
    ) {
        let describe_difference = |(name, here): (String, String)| {
            let (_, there) = theirs.iter().find(|(their_name, value)| *their_name == name && *value != here)?;
            Some(match &*name {
                JWT_KEYS_SETTING => format!("{name} contains different keys there"),
                _ => format!("{name} is \"{here}\" here and \"{there}\" there"),
            })
        };
        let descriptions: Vec<String> =
            comparable_access_settings(config, auth).into_iter().filter_map(describe_difference).collect();

        let mut differences = self.differences.lock();
        let previous = differences.get(&node);
        let is_repeated = previous.is_some_and(|previous| previous.descriptions == descriptions);
        let was_seen_twice_before = is_repeated && previous.is_some_and(|previous| previous.is_repeated);
        let peer = PeerDifferences { descriptions, is_repeated, received_at: Instant::now() };
        if !was_seen_twice_before && let Some(warning) = peer.warning(&node) {
            tracing::warn!("{warning}");
        }
        differences.insert(node, peer);
    }
}

fn comparable_access_settings(config: &FullConfig, auth: &Authenticator) -> Vec<(String, String)> {
    let compared = FULL_KEYS.iter().filter(|key| key.has_role(Role::Broadcast));
    let shown = compared.map(|key| (key.name.to_owned(), (key.show)(config)));
    shown.chain([(JWT_KEYS_SETTING.to_owned(), auth.fingerprint())]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Rights, Settings};

    fn default_config() -> FullConfig {
        Settings::default().finish().unwrap().into()
    }

    #[test]
    fn node_with_different_rights_is_detected() {
        let own = default_config();
        let access = AccessSettingsChecker::default();
        let auth = Authenticator::open(&own).unwrap();
        let compare = |rooms: &str| {
            let rights = Rights { rooms: vec![rooms.to_owned()], ..own.rights.clone() };
            access.compare_with_peer(
                &own,
                &auth,
                "b".to_owned(),
                &comparable_access_settings(&Config { rights, ..own.base.clone() }.into(), &auth),
            );
            (access.has_differences(), access.warnings().concat())
        };
        let warning = "b does not admit the same clients as this node: rights.rooms is \"*\" here and \"lobby\" there. \
                       Give all nodes the same settings";
        assert_eq!(compare("lobby"), (Some(true), String::new()), "a difference seen once causes no warning");
        assert_eq!(compare("lobby"), (Some(true), warning.to_owned()));
        assert_eq!(compare("*"), (Some(false), String::new()), "the settings are the same again");
    }

    #[test]
    fn node_with_other_namespaces_of_workers_is_detected() {
        let own = default_config();
        let mut other = default_config();
        let access = AccessSettingsChecker::default();
        let auth = Authenticator::open(&own).unwrap();
        other.workers.namespaces = vec!["/app".to_owned()];
        access.compare_with_peer(&own, &auth, "b".to_owned(), &comparable_access_settings(&other, &auth));
        assert_eq!(access.differences.lock()["b"].descriptions, [r#"workers.namespaces is "" here and "/app" there"#]);
    }

    #[test]
    fn keys_are_compared_and_not_the_names_of_their_files() {
        let directory = tempfile::tempdir().unwrap();
        let open = |files: &[(&str, &str)]| {
            let mut config = default_config();
            for (name, secret) in files {
                let path = directory.path().join(name);
                std::fs::write(&path, secret.repeat(32)).unwrap();
                config.jwt.keys.push(path.display().to_string());
            }
            (Authenticator::open(&config).unwrap(), config)
        };
        let (auth, config) = open(&[("a", "x"), ("b", "y")]);
        let access = AccessSettingsChecker::default();
        let differences = |peer_files: &[(&str, &str)]| {
            let (peer_auth, peer_config) = open(peer_files);
            access.compare_with_peer(
                &config,
                &auth,
                "b".to_owned(),
                &comparable_access_settings(&peer_config, &peer_auth),
            );
            access.differences.lock()["b"].descriptions.clone()
        };
        assert!(differences(&[("c", "y"), ("d", "x")]).is_empty(), "the same secrets in other files and order");
        assert_eq!(differences(&[("c", "y")]), ["jwt.keys contains different keys there"]);
    }
}
