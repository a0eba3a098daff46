//! The directory in which `moim dev --data` keeps a cluster, with one subdirectory for each node.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
};

use moim_raft::disk::{folder_marker, identity::IDENTITY_FILE};

use super::{NODES_DEFAULT, NODES_MAX, node_name};
use crate::cli::{CliError, pluralize};

/// The number of nodes to run. An existing cluster keeps its size.
pub fn cluster_size(data: &Path, requested: Option<u16>) -> Result<u16, CliError> {
    let shown = data.display();
    if data.join(IDENTITY_FILE).is_file() {
        return Err(CliError::Usage(format!(
            "{shown} is the data directory of a single node; run it with \"moim serve\", or choose another --data"
        )));
    }
    let exists = |n: &u16| {
        let node = data.join(node_name(*n));
        node.exists() || folder_marker::path(&node).exists()
    };
    let existing = (1..=NODES_MAX).rfind(exists);
    match (existing, requested) {
        (Some(existing), Some(requested)) if existing != requested => Err(CliError::Usage(format!(
            "{shown} holds a cluster of {}; leave out --nodes, or choose another --data",
            pluralize(existing.into(), "node")
        ))),
        _ => Ok(existing.or(requested).unwrap_or(NODES_DEFAULT)),
    }
}

/// Creates the directories that are missing, and locks the cluster for as long as the returned file is open.
pub fn lock(data: &Path, nodes: u16) -> Result<File, CliError> {
    let failed = |error: io::Error| CliError::failed(format!("cannot use --data {}: {error}", data.display()));
    (1..=nodes).try_for_each(|n| fs::create_dir_all(data.join(node_name(n)))).map_err(failed)?;
    let directory = File::open(data).map_err(failed)?;
    match directory.try_lock() {
        Ok(()) => Ok(directory),
        Err(TryLockError::WouldBlock) => Err(failed(io::Error::other("another \"moim dev\" is using it"))),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}
