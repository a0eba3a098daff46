//! Restores a backup as the first state of a new cluster.

use std::path::Path;

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};

use super::{
    Backup, BackupHeader,
    new_cluster::{check_space_for_node, create_cluster_from_rows, unresolved_node_refusal},
};
use crate::{
    cluster::clock::wall_clock,
    disk::{
        data_directory_replacement::SuccessorNode,
        identity::{
            ClusterId,
            data_directory::{DataDirectory, check_directory_empty},
        },
    },
    error::{Error, Result},
    net::{
        RemoteNode,
        connect::handshake::{ListenerAtAddress, identify_listener_at_address},
    },
    raft::Peer,
    state::Predecessor,
};

#[derive(Debug)]
pub struct RestoredBackup {
    pub about: BackupHeader,
    /// Id of the new cluster.
    pub cluster: ClusterId,
}

/// Restores a backup into `data`, as the first node of a new cluster. `old` lists the peer addresses of the cluster
/// being replaced.
///
/// # Errors
/// `Refused`, before anything is written, if the file is damaged, truncated or from a newer version, the directory is
/// not empty, or a node is up at an old address. `Unavailable` if the disk is too full. The directory is unchanged
/// after any error.
pub fn restore<'a>(file: &'a Path, data: &'a Path, old: &'a [String]) -> BoxFuture<'a, Result<RestoredBackup>> {
    async move { Backup::open(file)?.restore(data, old).await }.boxed()
}

impl Backup {
    /// Like [`restore`], for an open backup.
    #[doc(hidden)]
    pub fn restore<'a>(self, data: &'a Path, old: &'a [String]) -> BoxFuture<'a, Result<RestoredBackup>> {
        async move {
            check_directory_empty(data)?;
            check_old_nodes_down(old).await?;
            let mut durable = self.summarize_rows()?;
            check_space_for_node(data, self.size_bytes())?;
            let BackupHeader { cluster, position, clock, .. } = self.about.clone();
            // Unlike a recovery, a restore does not declare that the old cluster has lost its majority.
            let is_declared_lost = false;
            #[expect(
                clippy::disallowed_methods,
                reason = "skips the positions that the old cluster may have used until now"
            )]
            durable.add_predecessor(Predecessor::new(cluster, position, clock, wall_clock(), is_declared_lost))?;

            let directory = DataDirectory::acquire(data)?;
            // Check again under the lock, in case a node was started there meanwhile.
            check_directory_empty(&directory.path)?;
            // The peer is a placeholder: the node sets its own name and address when it starts.
            let cluster = create_cluster_from_rows(
                SuccessorNode::prepare(&directory)?,
                &durable,
                self.open_rows()?,
                Peer::default(),
            )
            .await?;
            Ok(RestoredBackup { about: self.about, cluster })
        }
        .boxed()
    }
}

/// Refuses if a node of any cluster is up at one of these addresses, to prevent a split brain. An address that accepts
/// connections without responding counts too, because a hung node may resume.
async fn check_old_nodes_down(addrs: &[String]) -> Result<()> {
    let probes = addrs.iter().map(async |addr| (addr, identify_listener_at_address(addr).await));
    for (addr, listener) in join_all(probes).await {
        match listener {
            ListenerAtAddress::Node(RemoteNode { name, cluster: Some(cluster), .. }) => {
                return Err(Error::refused(format!(
                    "{name} ({addr}) is up and belongs to cluster {cluster}: this would cause a split brain. Stop its \
                     nodes first, or let this one join them with an empty directory"
                )));
            }
            ListenerAtAddress::Silent => {
                return Err(Error::refused(format!(
                    "{addr} accepts connections but does not answer. If a node is hung there, it may resume later and \
                     cause a split brain: stop it first"
                )));
            }
            ListenerAtAddress::Unresolved => return Err(unresolved_node_refusal(addr)),
            ListenerAtAddress::Node(_) | ListenerAtAddress::Nobody | ListenerAtAddress::Unreachable => {}
        }
    }
    Ok(())
}
