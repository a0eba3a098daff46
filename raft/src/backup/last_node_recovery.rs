//! Recovers from the permanent loss of a majority, by starting a new cluster with all the data of one surviving node.
//!
//! Invariants:
//!
//! - The directory is left alone while another voter responds or a learner has a leader. Learners matter because they
//!   may have become voters since this node stopped.
//! - The new cluster includes every log entry, even those not known to be committed, because the lost majority may have
//!   acknowledged them.
//! - The old files are only read until the new node is complete. The log is applied to a copy, because an uncommitted
//!   entry must never reach the old node's state.

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
};

use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, LocalBoxFuture, join_all},
};
use openraft::{
    EntryPayload, Membership,
    storage::{RaftLogReader, RaftStateMachine},
};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{
    new_cluster::{check_space_for_node, create_cluster_from_rows, unresolved_node_refusal},
    rows_to_back_up::{BackupCounts, DurableRows},
};
use crate::{
    cluster::{clock::wall_clock, limits::LOST_CLUSTER_TIMEOUT},
    codec::{self, EnvelopeKind},
    command::{Batch, Command, Stamp},
    disk::{
        address_file,
        checkpoint::Checkpoints,
        data_directory_replacement::SuccessorNode,
        identity::{self, ClusterBinding, ClusterId},
        kv::Kv,
        log::Log,
        snapshot::{SnapshotReader, Snapshots},
        space::DiskThresholds,
    },
    error::{Error, Result},
    keys, level,
    machine::StateMachine,
    net::connect::handshake::{ListenerAtAddress, identify_listener_at_address, reports_majority},
    observe::MetricsObserverHandle,
    propose::Proposals,
    raft::{EncodedBatch, LogId, NodeId, Peer, StoredMembership},
    resolver,
    state::{Predecessor, Shifts, decode_state_value},
    store::node_files::NodeFiles,
};

/// A stopped node whose cluster may have lost its majority. Its directory is locked.
pub struct SurvivingNode {
    files: NodeFiles,
    pub cluster: ClusterId,
    pub others: Vec<OldClusterPeer>,
    pub me: Peer,
    /// Index of its last log entry, and the time of its last command.
    pub last: (u64, Stamp),
}

/// Another node of the old cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldClusterPeer {
    pub id: NodeId,
    pub peer: Peer,
    pub voter: bool,
}

impl OldClusterPeer {
    /// True if the listener at the peer's last known address is, or could be, that peer.
    fn is_up(&self, listener: &ListenerAtAddress) -> bool {
        match listener {
            // Another node may run at that address by now.
            ListenerAtAddress::Node(remote) => remote.node == self.id,
            // A node whose disk hangs still accepts connections, and may resume.
            ListenerAtAddress::Silent => true,
            ListenerAtAddress::Nobody | ListenerAtAddress::Unreachable | ListenerAtAddress::Unresolved => false,
        }
    }
}

#[derive(Debug)]
pub struct RecoveredCluster {
    pub cluster: ClusterId,
    pub counts: BackupCounts,
}

/// The log's last index, and the membership and time as of that entry, committed or not.
struct LogEnd {
    index: u64,
    members: Membership<NodeId, Peer>,
    time_of_day: Stamp,
}

impl LogEnd {
    /// Starts from the checkpoint, and scans the later entries without applying them.
    async fn read(files: &mut NodeFiles) -> Result<Self> {
        let checkpoint = files.initial_state.point.as_ref();
        let mut members = match checkpoint {
            Some(point) => StoredMembership::try_from(point.membership.clone())?.membership().clone(),
            None => Default::default(),
        };
        // The time of day is the state's clock plus a shift, which accounts for leaps of the wall clocks.
        let mut clock: Stamp = read_meta_row(&files.initial_state.kv, "clock")?;
        let mut shift_ms = read_meta_row::<Shifts>(&files.initial_state.kv, "shifts")?.last().ms;
        let mut index = checkpoint.and_then(|point| point.index()).unwrap_or_default();

        let first_unapplied = if checkpoint.is_some() { index + 1 } else { 0 };
        let entries = files.log.entries_stream(first_unapplied..).await;
        let mut entries = pin!(entries);
        while let Some(entry) = entries.next().await {
            let entry = entry.map_err(Error::fatal)?;
            index = entry.log_id.index;
            match entry.payload {
                EntryPayload::Membership(newer) => members = newer,
                EntryPayload::Normal(EncodedBatch(batch)) => {
                    let batch: Batch = codec::decode(EnvelopeKind::Batch, &batch)?;
                    clock = clock.max(batch.stamp);
                    for command in &batch.commands {
                        if let Command::Shift { ms, .. } = command {
                            shift_ms = *ms;
                        }
                    }
                }
                EntryPayload::Blank => {}
            }
        }
        Ok(Self { index, members, time_of_day: clock.saturating_add_signed(shift_ms) })
    }
}

impl SurvivingNode {
    /// Opens the directory as the node itself would.
    ///
    /// # Errors
    /// `Refused` if it holds no cluster member, the node is running, or its files are damaged.
    pub fn open(data: &Path) -> BoxFuture<'_, Result<Self>> {
        async move {
            if !data.join(identity::IDENTITY_FILE).exists() {
                return Err(Error::refused(format!(
                    "there is no node in {}. Specify its data directory",
                    data.display()
                )));
            }
            let mut files = NodeFiles::open(data, DiskThresholds::default(), &MetricsObserverHandle::default()).await?;
            resolver::add_known_addresses(&address_file::read(data));
            let ClusterBinding::Settled { cluster, .. } = files.identity.cluster_binding().clone() else {
                return Err(Error::refused(format!(
                    "the node in {} never joined a cluster, and has no data",
                    data.display()
                )));
            };
            let log_end = LogEnd::read(&mut files).await?;
            let members = log_end.members;
            let own_id = files.identity.node();
            let voters: Vec<NodeId> = members.voter_ids().collect();
            let is_member = voters.contains(&own_id) || members.get_node(&own_id).is_some();
            if !is_member {
                return Err(Error::refused(format!(
                    "the node in {} has not received anything from its cluster {cluster} yet, and has no data",
                    data.display()
                )));
            }
            let others = members
                .nodes()
                .filter(|(id, _)| **id != own_id)
                .map(|(id, peer)| OldClusterPeer { id: *id, peer: peer.clone(), voter: voters.contains(id) })
                .collect();
            let me = members.get_node(&own_id).cloned().unwrap_or_default();
            Ok(Self { files, cluster, others, me, last: (log_end.index, log_end.time_of_day) })
        }
        .boxed()
    }

    /// Returns the other nodes that respond, or at least accept connections, at their last known address.
    pub fn reachable_nodes(&self) -> LocalBoxFuture<'_, Vec<OldClusterPeer>> {
        async move {
            let probed = self.probe_others().await.into_iter();
            probed.filter(|(other, listener)| other.is_up(listener)).map(|(other, _)| other.clone()).collect()
        }
        .boxed_local()
    }

    async fn probe_others(&self) -> Vec<(&OldClusterPeer, ListenerAtAddress)> {
        join_all(self.others.iter().map(async |other| (other, identify_listener_at_address(&other.peer.addr).await)))
            .await
    }

    async fn check_no_voter_is_up(&self) -> Result<()> {
        for (voter, listener) in self.probe_others().await.into_iter().filter(|(other, _)| other.voter) {
            if voter.is_up(&listener) {
                return Err(Error::refused(format!("{} is up and is a voter", voter.peer)));
            }
            if matches!(listener, ListenerAtAddress::Unresolved) {
                return Err(unresolved_node_refusal(&voter.peer.addr));
            }
        }
        Ok(())
    }

    pub(crate) async fn check_no_learner_has_leader(&self) -> Result<()> {
        let learners = self.others.iter().filter(|other| !other.voter);
        let probes = learners.map(async |other| (other, reports_majority(&other.peer.addr, other.id).await));
        let with_leader = join_all(probes).await.into_iter().find(|(_, has_leader)| *has_leader);
        let Some((OldClusterPeer { peer, .. }, _)) = with_leader else {
            return Ok(());
        };
        Err(Error::refused(format!(
            "{peer} has had a leader within the last {} s, so the cluster is not lost, and a recovery would split it. \
             Start this node with a running node in --join instead",
            LOST_CLUSTER_TIMEOUT.as_secs()
        )))
    }

    /// Turns this node into the first node of a new cluster. Call it only if no other voter can ever return.
    ///
    /// # Errors
    /// `Refused` if another voter responds or its name cannot be resolved, or if a learner has a leader. The directory
    /// is unchanged after any error.
    pub fn recover(self) -> LocalBoxFuture<'static, Result<RecoveredCluster>> {
        async move {
            self.check_no_voter_is_up().await?;
            self.check_no_learner_has_leader().await?;

            let NodeFiles { identity, log, snapshots, mut checkpoints, initial_state, .. } = self.files;
            let directory = identity.directory();
            let snapshot_bytes =
                snapshots.newest_header().and_then(|(path, _)| path.metadata().ok()).map_or(0, |file| file.len());
            check_space_for_node(&directory.path, snapshot_bytes + log.entry_bytes())?;

            // The log is applied on top of the newest snapshot, so first take a snapshot of a newer checkpoint. This is
            // harmless to the old node, because the checkpoint holds only committed entries.
            let snapshot_index = snapshots.newest_header().and_then(|(_, point)| point.index());
            let checkpoint_index = initial_state.point.as_ref().and_then(|point| point.index());
            if checkpoint_index > snapshot_index {
                checkpoints.snapshot().await.map_err(Error::fatal)??;
            }
            drop(initial_state);
            checkpoints.close();

            let successor = SuccessorNode::prepare(directory)?;
            let scratch = successor.dir.join("replay");
            std::fs::create_dir(&scratch).map_err(|e| crate::disk::fatal_io_error("create", &scratch, &e))?;
            let final_snapshot = apply_log_to_snapshot(&log, snapshots, &scratch).await?;
            log.close().await?;

            // The final snapshot is read twice: first to select the durable rows, and then to copy them.
            let mut durable = DurableRows::scan_snapshot(SnapshotReader::open(&final_snapshot)?)?;
            let position = durable.last_command_position()?;
            let time = durable.last_command_time()?;
            let is_declared_lost = true;
            #[expect(
                clippy::disallowed_methods,
                reason = "skips the positions that the old cluster may have used until now"
            )]
            durable.add_predecessor(Predecessor::new(self.cluster, position, time, wall_clock(), is_declared_lost))?;
            let rows = SnapshotReader::open(&final_snapshot)?; // An open file stays readable after its removal.
            std::fs::remove_dir_all(&scratch).map_err(|e| crate::disk::fatal_io_error("remove", &scratch, &e))?;
            let cluster = create_cluster_from_rows(successor, &durable, rows, self.me).await?;
            Ok(RecoveredCluster { cluster, counts: durable.counts })
        }
        .boxed_local()
    }
}

fn read_meta_row<T: DeserializeOwned + Default>(kv: &Kv, name: &str) -> Result<T> {
    match kv.get(&keys::meta_row_key(name)) {
        Some(row) => decode_state_value(&row),
        None => Ok(T::default()),
    }
}

/// Applies the whole log on top of the newest snapshot, in `scratch`. Returns the path of a snapshot of the result.
async fn apply_log_to_snapshot(log: &Log, snapshots: Snapshots, scratch: &Path) -> Result<PathBuf> {
    let empty_state_dir = scratch.join("state");
    // Opening an empty state directory loads the old node's newest snapshot.
    let opening = tokio::task::spawn_blocking(move || Checkpoints::open(&empty_state_dir, &snapshots));
    let (checkpoints, loaded) = opening.await.map_err(Error::fatal)??;
    let applied = loaded.point.as_ref().and_then(|point| point.applied).map(LogId::from);
    // No player reads the feed of effects. Cancelling `stop` up front keeps the state machine from waiting for one.
    let (feed, _) = mpsc::channel(1);
    let stop = CancellationToken::new();
    stop.cancel();
    let scratch_snapshots = Snapshots::open(&scratch.join("snapshots"))?;
    let no_node_id = 0;
    let no_proposals = Arc::new(Proposals::default());
    let (mut machine, closed) =
        StateMachine::open(no_node_id, level::KNOWN, checkpoints, loaded, scratch_snapshots, no_proposals, feed, stop)?;

    let mut log = log.clone();
    let first_unapplied = applied.map_or(0, |id| id.index + 1);
    let entries = log.entries_stream(first_unapplied..).await;
    let without_responders = entries.map_ok(|entry| (entry, None));
    machine.apply(pin!(without_responders)).await.map_err(Error::fatal)?;
    let (path, _) = machine.snapshot().await?;
    drop(machine);
    _ = closed.await;
    Ok(path)
}
