//! Creates a new cluster from an earlier one's durable rows, by writing and then installing its first node's files.

use std::path::Path;

use openraft::storage::RaftLogStorage;

use super::rows_to_back_up::DurableRows;
use crate::{
    disk::{
        self,
        checkpoint::{AppliedPoint, Checkpoints},
        data_directory_replacement::SuccessorNode,
        identity::{ClusterId, StoredIdentity, new_cluster_id},
        log::Log,
        snapshot::{SnapshotReader, Snapshots},
        wal,
    },
    error::{Error, Result},
    raft::{NodeId, Peer, Vote},
    wire::{WireLogId, WireMembership, WireStoredMembership, WireVote},
};

/// The first entry of the new log, which stands for the whole state.
const NEW_CLUSTER_FIRST_LOG_ID: WireLogId = WireLogId { term: 1, node: 0, index: 1 };
/// Size of the new node's files (the snapshot and the checkpoint built from it), as a multiple of the snapshot's.
const NODE_TO_SNAPSHOT_SIZE_RATIO: u64 = 3;

/// Writes and installs the first node of a new cluster, and returns the cluster's id. The data directory is unchanged
/// until the installation commits.
///
/// `durable` selects which of the `rows` to keep. `peer` is the node's name and address until it first starts.
pub(super) async fn create_cluster_from_rows(
    successor: SuccessorNode<'_>,
    durable: &DurableRows,
    rows: SnapshotReader,
    peer: Peer,
) -> Result<ClusterId> {
    let dir = &successor.dir;
    let cluster = new_cluster_id()?;
    let identity = StoredIdentity::new_in_cluster(cluster.clone())?;
    let snapshots = Snapshots::open(&dir.join("snapshots"))?;
    snapshots.write_from_callback(&initial_applied_point(identity.node, peer, durable), |file| {
        durable.copy_to(rows, file)
    })?;
    // Build the checkpoint now, to spare the first start. Opening sled takes most of a stack, hence the thread.
    let state = dir.join("state");
    let build = move || {
        let (mut checkpoints, loaded) = Checkpoints::open(&state, &snapshots)?;
        drop(loaded);
        checkpoints.close();
        match checkpoints.health().failed() {
            Some(why) => Err(Error::fatal(why)),
            None => Ok(()),
        }
    };
    tokio::task::spawn_blocking(build).await.map_err(Error::fatal)??;
    write_initial_log(&dir.join("log"), identity.node).await?;
    identity.write_to(dir)?;
    successor.install()?;
    Ok(cluster)
}

/// Fails if the disk lacks space for a node whose snapshot takes `bytes`.
pub(super) fn check_space_for_node(dir: &Path, bytes: u64) -> Result<()> {
    let nearest = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    disk::check_free_space(nearest, bytes.saturating_mul(NODE_TO_SNAPSHOT_SIZE_RATIO))
}

/// The error for an old node whose name cannot be resolved, and which may therefore still be up.
pub(super) fn unresolved_node_refusal(addr: &str) -> Error {
    Error::refused(format!(
        "name resolution of {addr} fails, so a node may be up there, which would cause a split brain. Fix DNS, or put \
         the node's last address into /etc/hosts"
    ))
}

fn initial_applied_point(node: NodeId, peer: Peer, durable: &DurableRows) -> AppliedPoint {
    let membership = WireMembership { voters: vec![vec![node]], nodes: vec![(node, peer)] };
    let membership = WireStoredMembership { id: Some(NEW_CLUSTER_FIRST_LOG_ID), membership };
    AppliedPoint {
        applied: Some(NEW_CLUSTER_FIRST_LOG_ID),
        membership,
        hash: durable.checksum().hash,
        pairs: durable.checksum().pairs,
    }
}

/// Writes an empty log that follows the snapshot. Its vote has the snapshot's term, so the node leads a later one.
async fn write_initial_log(dir: &Path, node: NodeId) -> Result<()> {
    let mut log = Log::open(dir, wal::WalOptions::default())?;
    let vote = WireVote { term: NEW_CLUSTER_FIRST_LOG_ID.term, node, committed: true };
    log.save_vote(&Vote::from(vote)).await.map_err(Error::fatal)?;
    log.purge(NEW_CLUSTER_FIRST_LOG_ID.into()).await.map_err(Error::fatal)?;
    log.close().await
}
