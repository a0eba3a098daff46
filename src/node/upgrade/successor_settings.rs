//! The settings with which the successor of an upgrade in place would run. Everything in them that could keep the node
//! from serving is validated while the predecessor still runs.

use std::{
    fs::Metadata,
    net::SocketAddr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::UpgradeRefused;
use crate::{
    config::Config,
    node::{Node, loaded_settings, ports},
};

/// Settings that the new program reports in its [check](super::program_check_and_exec).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessorSettings {
    pub data: PathBuf,
    pub client: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
    pub cluster_secret_file: Option<PathBuf>,
    /// True if the program takes over proxied WebSockets and polling sessions. Earlier versions do not.
    #[serde(default)]
    pub keeps_all_kinds: bool,
}

impl SuccessorSettings {
    pub fn from_config(config: &Config) -> Self {
        let Config { data, client, admin, peer, cluster_secret_file, .. } = config.clone();
        Self { data, client, admin, peer, cluster_secret_file, keeps_all_kinds: true }
    }

    /// Validates these settings on this node.
    ///
    /// # Errors
    /// If the node could not run with them. The reason names the setting.
    pub async fn validate(&self, node: &Node) -> Result<(), UpgradeRefused> {
        let refused =
            |why: &str| UpgradeRefused::Settings(format!("with its new settings this node could not continue: {why}"));
        if !is_same_folder(&self.data, &node.config.data) {
            return Err(refused(&format!(
                "--data is now {}, and this node's data is in {}. To move it, stop the node, move the folder and start it",
                self.data.display(),
                node.config.data.display()
            )));
        }
        let (next, now) = (self.clone(), Self::from_config(&node.config));
        let opened = tokio::task::spawn_blocking(move || next.probe_new_ports(&now)).await;
        opened.unwrap_or_else(|error| Err(moim_raft::Error::fatal(error))).map_err(|error| refused(error.why()))?;
        let secret = loaded_settings::read_cluster_secrets(self.cluster_secret_file.as_deref())
            .map_err(|error| refused(error.why()))?;
        node.store.try_secret(secret).await.map_err(|error| refused(error.why()))
    }

    /// Opens each port that these settings change, and closes it again. A port number that this node already uses stays
    /// taken until the process is replaced, so only the IP address is probed then.
    fn probe_new_ports(&self, now: &Self) -> moim_raft::Result<()> {
        let taken = [now.client, now.admin, now.peer];
        let changes =
            [("client", self.client, now.client), ("admin", self.admin, now.admin), ("peer", self.peer, now.peer)];
        for (name, next, _) in changes.into_iter().filter(|(_, next, now)| next != now) {
            let is_taken = taken.iter().any(|address| address.port() == next.port());
            ports::check_port_can_be_bound(name, next, is_taken)?;
        }
        Ok(())
    }
}

/// Checks the settings with which a restart would start this node.
///
/// # Errors
/// If the node could not run with them. A program that cannot be run is not an error, because the restart may bring
/// another one.
pub async fn check_restart_settings(node: &Node) -> Result<(), UpgradeRefused> {
    // An application may do anything before it builds its server, so it is run only for an upgrade in place.
    let Some(program) = node.upgrade.program.as_ref().filter(|program| !program.is_app) else { return Ok(()) };
    match program.check_new_version(node, None).await {
        Ok(Some(next)) => next.validate(node).await,
        Err(wrong @ UpgradeRefused::Settings(_)) => Err(wrong),
        Ok(None) | Err(_) => Ok(()),
    }
}

fn is_same_folder(one: &Path, other: &Path) -> bool {
    let id = |folder: Metadata| (folder.dev(), folder.ino());
    let [one, other] = [one, other].map(|folder| folder.metadata().ok().map(id));
    one.is_some() && one == other
}
