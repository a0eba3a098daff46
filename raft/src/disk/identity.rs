//! Identity of a data directory: its node, its cluster, and how often it was started.
//!
//! A node *is* its data directory. The id is made together with the directory and never used for another one. Invariants:
//!
//! * one process at a time uses a directory, which a file lock ensures;
//! * everything in memory here is on disk: a change counts only after it was written to a new file, synced and renamed,
//!   and the directory was synced;
//! * a directory that has belonged to a cluster has a [*marker*](crate::disk::folder_marker) beside it. So an empty directory
//!   next to a marker is recognised as lost or not mounted, and forms no new cluster. An old copy that was put back is
//!   recognised too, and refused.

pub(crate) mod data_directory;
pub(crate) mod owner;
#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use self::data_directory::{DataDirectory, discard_unfinished_successor};
use super::folder_marker::{self, FolderMarker};
use crate::{
    codec::{self, EnvelopeKind},
    disk,
    error::{Error, Result},
    raft::{NodeId, Peer},
};

#[doc(hidden)]
pub use crate::aliases::disk_identity::*;

/// Name of the file in the data directory.
pub const IDENTITY_FILE: &str = "identity";

/// Name of an empty file in the data directory: see [`Identity::has_served_clients`]. Versions before 0.2 ignore it.
const SERVED_CLIENTS_MARKER_FILE: &str = "identity.served";

/// Id of a cluster: 16 random lower-case base-32 characters.
pub type ClusterId = String;

/// Voters of a cluster that is being formed, by ascending id.
pub type FoundingMembers = Vec<(NodeId, Peer)>;

/// Binding of a directory to a cluster. The value is stored, so variants may only be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterBinding {
    /// The directory belongs to no cluster yet.
    Nowhere,
    /// `founder`, which may be this node, has proposed this cluster, but it may not exist yet.
    Proposed {
        cluster: ClusterId,
        founder: NodeId,
        members: FoundingMembers,
    },
    /// The directory belongs to this cluster permanently. On the founder, `founding` lists the members to initialise
    /// Raft with, which is repeated after a crash. It is empty on all other nodes.
    Settled {
        cluster: ClusterId,
        founding: FoundingMembers,
    },
}

/// Contents of the identity file. A changed layout is a new struct under a new codec format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredIdentity {
    pub node: NodeId,
    pub incarnation: u64,
    pub belongs: ClusterBinding,
}

/// Token for one opening of a data directory: 16 random bytes, which also distinguish a directory from its copy.
pub type ProcessToken = [u8; 16];

/// The identity of an opened, locked data directory.
#[derive(Debug)]
pub struct Identity {
    directory: DataDirectory,
    stored: StoredIdentity,
    process: ProcessToken,
    /// The cluster that the marker names, if the directory itself was found empty.
    lost: Option<ClusterId>,
}

impl Identity {
    /// Unlocks the directory, once nothing in this process writes to it any more. Dropping does the same.
    pub fn unlock(&self) {
        self.directory.unlock();
    }

    /// Opens the directory and keeps it locked until the identity is dropped. A missing directory is created, with a new node
    /// id.
    ///
    /// # Errors
    /// `Refused` when another process uses the directory, the directory belongs to something else or is an older copy, its
    /// identity file is damaged, or no marker can be created beside it. `Fatal` when the disk fails.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self> {
        let directory = DataDirectory::acquire(dir)?;
        let dir = &directory.path;
        let marker = &directory.marker;
        let existing = StoredIdentity::read_from(dir).map_err(|error| match error {
            Error::Refused(_) => damaged_identity_error(dir, &error),
            io_error => io_error,
        })?;
        let is_new = existing.is_none();
        discard_unfinished_successor(dir, !is_new)?;
        let stored = match existing {
            Some(stored) => stored,
            None => StoredIdentity { node: random_node_id()?, incarnation: 0, belongs: ClusterBinding::Nowhere },
        };
        // This depends on the binding rather than on `is_new`, so that a second start still knows of the loss.
        let lost = if stored.belongs == ClusterBinding::Nowhere { marker.cluster() } else { None };
        marker.check_incarnation(dir, stored.node, stored.incarnation)?;
        let mut process = ProcessToken::default();
        getrandom::fill(&mut process).map_err(Error::fatal)?;
        let mut identity = Self { directory, stored: stored.clone(), process, lost };
        match &stored.belongs {
            ClusterBinding::Settled { cluster, .. } => identity.directory.marker.set_cluster(cluster)?,
            _ if is_new => identity.write_to_disk(stored)?,
            _ => {}
        }
        Ok(identity)
    }

    pub fn node(&self) -> NodeId {
        self.stored.node
    }

    /// The unique token of this opening of the directory.
    pub fn process(&self) -> ProcessToken {
        self.process
    }

    pub(crate) fn directory(&self) -> &DataDirectory {
        &self.directory
    }

    /// Path of the directory.
    pub fn dir(&self) -> &Path {
        &self.directory.path
    }

    pub fn cluster_binding(&self) -> &ClusterBinding {
        &self.stored.belongs
    }

    /// Cluster that this node is in, or has agreed to join.
    pub fn cluster(&self) -> Option<&ClusterId> {
        match &self.stored.belongs {
            ClusterBinding::Nowhere => None,
            ClusterBinding::Proposed { cluster, .. } | ClusterBinding::Settled { cluster, .. } => Some(cluster),
        }
    }

    /// True if this node has served clients while `--join` named other nodes and none of them refused it.
    pub(crate) fn has_served_clients(&self) -> bool {
        self.dir().join(SERVED_CLIENTS_MARKER_FILE).exists()
    }

    /// Records for later starts that this node has served: see [`Identity::has_served_clients`].
    pub(crate) fn mark_served_clients(&self) -> Result<()> {
        disk::write_atomically(&self.dir().join(SERVED_CLIENTS_MARKER_FILE), b"")
    }

    pub fn is_settled(&self) -> bool {
        matches!(self.stored.belongs, ClusterBinding::Settled { .. })
    }

    /// True if a node has run in this directory before. Then there must be a log of its votes and acknowledgements.
    pub fn is_used(&self) -> bool {
        self.stored.incarnation > 0 || self.stored.belongs != ClusterBinding::Nowhere
    }

    /// Refuses to form a new cluster if the directory was lost. It may still join one.
    pub fn check_may_form_cluster(&self) -> Result<()> {
        refuse_if_lost(self.lost())
    }

    /// Reason to believe that the directory was lost, and what to do; `None` if it was not.
    pub fn lost(&self) -> Option<String> {
        self.lost.as_ref().map(|cluster| describe_lost_directory(self.dir(), cluster))
    }

    /// Increments the node's incarnation and returns it. The new number is synced to the identity file first, and then
    /// to the marker. `known` is the last incarnation that the cluster has seen. It is the higher number if an older
    /// identity file was put back.
    pub fn next_incarnation(&mut self, known: u64) -> Result<u64> {
        let incarnation = self.incarnation_writer(known)()?;
        self.set_stored_incarnation(incarnation);
        Ok(incarnation)
    }

    /// The I/O of [`Identity::next_incarnation`], for a caller that must not hold a lock while the disk hangs. Its
    /// result goes to [`Identity::set_stored_incarnation`]. Nothing else may change the identity in between.
    pub(crate) fn incarnation_writer(&self, known: u64) -> impl FnOnce() -> Result<u64> + use<> {
        let next = StoredIdentity { incarnation: self.stored.incarnation.max(known) + 1, ..self.stored.clone() };
        let dir = self.dir().to_owned();
        let marker = self.is_settled().then(|| self.marker());
        move || {
            next.write_to(&dir)?;
            if let Some(Err(e)) = marker.map(|marker| marker.record_incarnation_start(next.node, next.incarnation)) {
                folder_marker::warn_marker_not_updated(&e);
            }
            Ok(next.incarnation)
        }
    }

    pub(crate) fn set_stored_incarnation(&mut self, incarnation: u64) {
        self.stored.incarnation = incarnation;
    }

    /// The marker beside the directory.
    pub fn marker(&self) -> Arc<FolderMarker> {
        Arc::clone(&self.directory.marker)
    }

    /// Changes the binding to a cluster. The identity file, and the marker if the cluster is settled, are on disk when
    /// this returns.
    ///
    /// # Errors
    /// `Refused` when the directory has settled in another cluster: that never changes.
    pub fn set_cluster_binding(&mut self, belongs: ClusterBinding) -> Result<()> {
        if let (ClusterBinding::Settled { cluster: old, .. }, new) = (&self.stored.belongs, &belongs)
            && !matches!(new, ClusterBinding::Settled { cluster, .. } if cluster == old)
        {
            return Err(Error::refused(format!("the data directory belongs to cluster {old} permanently")));
        }
        if let ClusterBinding::Settled { cluster, .. } = &belongs {
            // The marker is written first. A needless marker causes a refusal with a reason, but a missing one would
            // allow a second cluster.
            self.directory.marker.set_cluster(cluster)?;
        }
        self.write_to_disk(StoredIdentity { belongs, ..self.stored.clone() })?;
        self.lost = None;
        Ok(())
    }

    /// Leaves a cluster that never admitted this node, so the directory holds none of its data. The node may join another
    /// cluster, but not form one.
    pub(crate) fn forget_cluster(&mut self) -> Result<()> {
        let lost = self.cluster().cloned();
        self.write_to_disk(StoredIdentity { belongs: ClusterBinding::Nowhere, ..self.stored.clone() })?;
        self.lost = lost;
        Ok(())
    }

    fn write_to_disk(&mut self, stored: StoredIdentity) -> Result<()> {
        stored.write_to(self.dir())?;
        self.stored = stored;
        Ok(())
    }
}

/// [`Identity::check_may_form_cluster`] for an empty or missing directory, without writing to it.
pub(crate) fn check_empty_directory_may_form_cluster(dir: &Path) -> Result<()> {
    refuse_if_lost(FolderMarker::open(dir)?.cluster().map(|cluster| describe_lost_directory(dir, &cluster)))
}

fn describe_lost_directory(dir: &Path, cluster: &str) -> String {
    format!(
        "the data directory {} is empty, but {} says that it belonged to cluster {cluster}. Use the original directory \
         (is its disk mounted?)",
        dir.display(),
        folder_marker::path(dir).display(),
    )
}

fn refuse_if_lost(lost: Option<String>) -> Result<()> {
    let Some(why) = lost else { return Ok(()) };
    Err(Error::refused(format!(
        "{why}, or join that cluster as a new node (--join), or restore a backup (\"moim restore\"), or delete the marker \
         file to start a new cluster"
    )))
}

impl StoredIdentity {
    /// Reads the identity file of a directory, if it has one.
    pub fn read_from(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(IDENTITY_FILE);
        let found = disk::read_if_exists(&path).map_err(|e| disk::fatal_io_error("read", &path, &e))?;
        found.map(|bytes| codec::decode(EnvelopeKind::Identity, &bytes)).transpose()
    }

    /// Writes and syncs the identity file of a directory.
    pub fn write_to(&self, dir: &Path) -> Result<()> {
        disk::write_atomically(&dir.join(IDENTITY_FILE), &codec::encode_with_envelope(EnvelopeKind::Identity, self)?)
    }

    /// The identity of a new node that is in this cluster from the beginning.
    pub fn new_in_cluster(cluster: ClusterId) -> Result<Self> {
        Ok(Self {
            node: random_node_id()?,
            incarnation: 0,
            belongs: ClusterBinding::Settled { cluster, founding: Vec::new() },
        })
    }
}

/// Makes a new cluster id.
pub fn new_cluster_id() -> Result<ClusterId> {
    const BASE32_ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(Error::fatal)?;
    Ok(random.iter().map(|byte| char::from(BASE32_ALPHABET[usize::from(byte % 32)])).collect())
}

fn random_node_id() -> Result<NodeId> {
    getrandom::u64().map_err(Error::fatal)
}

fn data_directory_error(dir: &Path, what: &str, error: &io::Error) -> Error {
    Error::fatal(format!("cannot {what} the data directory {}: {error}", dir.display()))
}

fn damaged_identity_error(dir: &Path, error: &Error) -> Error {
    Error::refused(format!(
        "{} cannot be used ({error}). Move the directory aside, keep it, and join the cluster as a new node",
        dir.join(IDENTITY_FILE).display()
    ))
}
