//! Chooses the cluster of a command whose options and variables name none.
//!
//! A node that is down must never lead a command to another cluster: a backup would then hold the wrong chat. So the choice depends
//! on what is installed on this machine, and `moim dev` is used only where no other node can be meant.

use std::path::Path;

use rustix::fs::{Access, access};

use super::{
    address::default_admin_address,
    local_node::{LocalNode, is_listening},
};
use crate::{
    cli::{CliError, print_error, setting_flags::INSTALLED_SETTINGS_FILE},
    dev::{RunningDevCluster, running_dev_clusters},
};

/// Folder that systemd makes at the first start of the installed node.
const INSTALLED_STATE_FOLDER: &str = "/var/lib/moim";

/// The cluster that a command uses, and how it was chosen.
pub enum Target {
    Flag(Vec<String>),
    Variable(Vec<String>),
    /// The node that a settings file describes.
    LocalNode(Box<LocalNode>),
    /// The node at the default address, about which nothing else is known.
    DefaultAddress,
    Dev(RunningDevCluster),
}

/// Facts about a command that bear on the choice of its cluster.
#[derive(Clone, Copy)]
pub struct Caller {
    /// True if the operator has named a token. `moim dev` has no tokens, so such a command is not for it.
    pub has_token: bool,
    pub changes_cluster: bool,
}

/// Finds the node of this machine, or else a running `moim dev`.
///
/// # Errors
/// `Usage` if several clusters may be meant, or if the installed settings cannot be used.
pub async fn find_target(caller: Caller) -> Result<Target, CliError> {
    let file = Path::new(INSTALLED_SETTINGS_FILE);
    let default_address = default_admin_address();
    let is_default_in_use = is_listening(default_address).await;
    let installed = match file.try_exists() {
        Ok(false) => None,
        _ => match LocalNode::read(file) {
            Ok(node) => Some(node),
            Err(unusable) if !is_default_in_use => return Err(unusable),
            // A node at the default address needs no file, and not every user may read the file.
            Err(_) if access(file, Access::READ_OK).is_err() => return Ok(Target::DefaultAddress),
            Err(unusable) if caller.changes_cluster => return Err(unusable),
            // A health check must not fail because somebody is editing the file.
            Err(unusable) => {
                print_error(&format!("warning: {unusable}"));
                return Ok(Target::DefaultAddress);
            }
        },
    };
    let moved = installed.as_ref().map(LocalNode::address).filter(|address| *address != default_address);
    // A node that listens on every address responds at both, so only another port proves that there are two nodes.
    if let Some(address) = moved
        && address.port() != default_address.port()
        && is_default_in_use
        && is_listening(address).await
    {
        return Err(CliError::Usage(format!(
            "two nodes run on this machine; choose --config {INSTALLED_SETTINGS_FILE} or --admin {default_address}"
        )));
    }
    let has_run = installed.is_some() && Path::new(INSTALLED_STATE_FOLDER).exists();
    let may_mean_node = is_default_in_use || caller.has_token || has_run || moved.is_some();
    if !may_mean_node && let Some(dev) = only_dev_cluster()? {
        return Ok(Target::Dev(dev));
    }
    Ok(installed.map_or(Target::DefaultAddress, |node| Target::LocalNode(node.into())))
}

fn only_dev_cluster() -> Result<Option<RunningDevCluster>, CliError> {
    let mut clusters = running_dev_clusters();
    if clusters.len() > 1 {
        let flags: Vec<_> = clusters.iter().map(|dev| format!("--admin {}", dev.first_address())).collect();
        return Err(CliError::Usage(format!("\"moim dev\" runs more than once; choose {}", flags.join(" or "))));
    }
    Ok(clusters.pop())
}
