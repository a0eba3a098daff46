//! Validates the settings that the node's next process would run with. Anything that could keep it from running in its
//! cluster is checked while the current process is still running.

use std::{
    collections::BTreeMap,
    fs::Metadata,
    net::SocketAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use moim_raft::Certificates;
use serde::{Deserialize, Serialize};

use super::UpgradeRefused;
use crate::{
    config::{Config, FullConfig},
    node::{Node, loaded_settings, ports},
    tls::peer::PeerTls,
};

/// The settings that the new binary reports in its [check](super::program_check_and_exec).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessorSettings {
    pub data: PathBuf,
    pub client: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
    pub cluster_secret_file: Option<PathBuf>,
    /// True if the binary takes over proxied WebSockets and polling sessions. Earlier versions do not.
    #[serde(default)]
    pub keeps_all_kinds: bool,
    /// True if it also takes over the pipes of encrypted tunnels.
    #[serde(default)]
    pub keeps_pipes: bool,
    /// True if it takes over the admin port. An earlier version could not open that port if it were left open.
    #[serde(default)]
    pub keeps_admin_port: bool,
    /// All settings by name. Earlier versions report none.
    #[serde(default)]
    pub written: BTreeMap<String, String>,
    /// The names of the settings that differ from their defaults.
    #[serde(default)]
    pub given: Vec<String>,
}

impl SuccessorSettings {
    pub fn from_config(config: &FullConfig) -> Self {
        let Config { data, client, admin, peer, cluster_secret_file, .. } = config.base.clone();
        let written = config.written();
        let defaults = FullConfig::default().written();
        let given = written.keys().filter(|name| written.get(*name) != defaults.get(*name)).cloned().collect();
        Self {
            data,
            client,
            admin,
            peer,
            cluster_secret_file,
            keeps_all_kinds: true,
            keeps_pipes: true,
            keeps_admin_port: true,
            written,
            given,
        }
    }

    /// Checks that this node could run with these settings. The error names the setting at fault.
    ///
    /// With `in_place`, the URLs in `jwt.keys` must also respond, so that a process that has its keys is not replaced
    /// by one that has none. A restart skips this check, because it may be necessary even while those URLs are down.
    pub async fn validate(&self, node: &Node, in_place: bool) -> Result<(), UpgradeRefused> {
        let refused =
            |why: &str| UpgradeRefused::Settings(format!("with its new settings this node could not continue: {why}"));
        if !is_same_directory(&self.data, &node.config.data) {
            return Err(refused(&format!(
                "--data is now {}, and this node's data is in {}. To move it, stop the node, move the directory and \
                 start it",
                self.data.display(),
                node.config.data.display()
            )));
        }

        let next_config = FullConfig::read_known(&self.written);
        self.check_name(node).map_err(|why| refused(&why))?;
        node.chat.auth.check_next_key_files(&node.config, &next_config).map_err(|why| refused(&why))?;
        if in_place {
            node.chat.auth.check_next_key_urls(&next_config).await.map_err(|why| refused(&why))?;
        }

        let next = self.clone();
        let current = Self::from_config(&node.config);
        let probed = tokio::task::spawn_blocking(move || next.probe_new_ports(&current)).await;
        probed.unwrap_or_else(|error| Err(moim_raft::Error::fatal(error))).map_err(|error| refused(error.why()))?;

        let secret = loaded_settings::read_cluster_secrets(self.cluster_secret_file.as_deref())
            .map_err(|error| refused(error.why()))?;
        let certificates = self.check_certificates(node, &next_config).map_err(|why| refused(&why))?;
        node.store.try_credentials(secret, certificates).await.map_err(|error| refused(error.why()))
    }

    /// Checks that the leader would accept a new name.
    fn check_name(&self, node: &Node) -> Result<(), String> {
        let Some(name) = self.written.get("name").filter(|name| **name != node.config.name) else { return Ok(()) };
        if node.store.read(moim_raft::internal::live_nodes).iter().any(|other| other.info.name == *name) {
            Err(format!("another running node is named {name}; choose another --name"))
        } else {
            Ok(())
        }
    }

    /// Checks that no expired certificate would replace a valid one. Returns the peer certificates if they change.
    fn check_certificates(&self, node: &Node, next: &Config) -> Result<Option<Certificates>, String> {
        // If the binary reported no settings, `next` holds only defaults. Assume that the certificates stay the same.
        if self.written.is_empty() {
            return Ok(None);
        }
        for (port, setting, files) in [("client", "tls", &next.tls), ("admin", "admin-tls", &next.admin_tls)] {
            let was_expired =
                node.certificates.iter().any(|current| current.port == port && current.expiry.has_expired());
            if !was_expired && files.open(setting)?.is_some_and(|tls| tls.expiry().has_expired()) {
                return Err(format!("the certificate in {setting}.cert has expired"));
            }
        }
        if next.peer_tls == node.config.peer_tls {
            Ok(None)
        } else {
            Ok(Some(next.peer_tls.open()?.as_ref().map(PeerTls::certificates).unwrap_or_default()))
        }
    }

    /// Opens and closes each port that these settings change. A port number that this node already uses stays taken
    /// until the process is replaced, so only its IP address is tested.
    fn probe_new_ports(&self, current: &Self) -> moim_raft::Result<()> {
        let taken = [current.client, current.admin, current.peer];
        let changes = [
            ("client", self.client, current.client),
            ("admin", self.admin, current.admin),
            ("peer", self.peer, current.peer),
        ];
        for (name, next, _) in changes.into_iter().filter(|(_, next, current)| next != current) {
            let is_taken = taken.iter().any(|address| address.port() == next.port());
            ports::check_port_can_be_bound(name, next, is_taken)?;
        }
        Ok(())
    }
}

fn is_same_directory(one: &Path, other: &Path) -> bool {
    let id = |directory: Metadata| (directory.dev(), directory.ino());
    let [one, other] = [one, other].map(|directory| directory.metadata().ok().map(id));
    one.is_some() && one == other
}
