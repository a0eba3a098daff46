//! The identity of a data directory: its node id, its cluster, and its *incarnation*, which counts the node's starts.
//!
//! A node *is* its data directory: the id is created with the directory and never reused. Invariants:
//!
//! - A file lock ensures that only one process uses a directory at a time.
//! - Memory never runs ahead of disk: a change takes effect only after a new file has been written, synced and renamed,
//!   and the directory synced.
//! - A directory that has ever belonged to a cluster has a [*marker*](crate::disk::folder_marker) beside it. An empty
//!   directory with a marker is recognised as lost or unmounted, and forms no new cluster. An old copy that was put
//!   back is refused too.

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

pub const IDENTITY_FILE: &str = "identity";

/// An empty file that records [`Identity::has_served_clients`]. Versions before 0.2 ignore it.
const SERVED_CLIENTS_FILE: &str = "identity.served";

/// 16 random lower-case base-32 characters.
pub type ClusterId = String;

/// The voters of a cluster that is being formed, sorted by id.
pub type FoundingMembers = Vec<(NodeId, Peer)>;

/// The cluster that a directory belongs to. This is stored, so variants may only be appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterBinding {
    Nowhere,
    /// `founder`, which may be this node, has proposed this cluster, but it may not exist yet.
    Proposed {
        cluster: ClusterId,
        founder: NodeId,
        members: FoundingMembers,
    },
    /// The directory belongs to this cluster permanently. On the founder, `founding` lists the members to initialise
    /// Raft with, so that it can do so again after a crash. It is empty on all other nodes.
    Settled {
        cluster: ClusterId,
        founding: FoundingMembers,
    },
}

/// The contents of the identity file. A changed layout needs a new struct and a new codec format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredIdentity {
    pub node: NodeId,
    pub incarnation: u64,
    pub belongs: ClusterBinding,
}

/// Random bytes that identify one opening of a data directory, and thus tell a directory from its copy.
pub type ProcessToken = [u8; 16];

#[derive(Debug)]
pub struct Identity {
    directory: DataDirectory,
    stored: StoredIdentity,
    process: ProcessToken,
    /// The cluster that an unbound directory once belonged to, as its marker says. It forbids forming a new cluster.
    former_cluster: Option<ClusterId>,
}

impl Identity {
    /// Unlocks the directory, as dropping does. Nothing in this process may write to it afterwards.
    pub fn unlock(&self) {
        self.directory.unlock();
    }

    /// Opens and locks the directory. If it is missing, it is created with a new node id.
    ///
    /// # Errors
    /// `Refused` when another process uses the directory, the directory belongs to something else or is an older copy,
    /// its identity file is damaged, or no marker can be created beside it. `Fatal` when the disk fails.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self> {
        let directory = DataDirectory::acquire(dir)?;
        let dir = &directory.path;
        let marker = &directory.marker;
        let existing = StoredIdentity::read_from(dir).map_err(|error| match error {
            Error::Refused(_) => damaged_identity_error(dir, &error),
            io_error => io_error,
        })?;
        let has_node = existing.is_some();
        // An interrupted restore or recovery may have left a half-prepared node, called the successor.
        discard_unfinished_successor(dir, has_node)?;
        let stored = match existing {
            Some(stored) => stored,
            None => StoredIdentity { node: random_node_id()?, incarnation: 0, belongs: ClusterBinding::Nowhere },
        };

        // The first start in a lost directory writes a new identity file, so check the binding rather than `has_node`,
        // or a second start would not notice the loss.
        let former_cluster = if stored.belongs == ClusterBinding::Nowhere { marker.cluster() } else { None };
        marker.check_incarnation(dir, stored.node, stored.incarnation)?;

        let mut process = ProcessToken::default();
        getrandom::fill(&mut process).map_err(Error::fatal)?;
        let mut identity = Self { directory, stored: stored.clone(), process, former_cluster };
        if let ClusterBinding::Settled { cluster, .. } = &stored.belongs {
            identity.directory.marker.set_cluster(cluster)?; // Recreates a missing marker.
        } else if !has_node {
            identity.write_and_adopt(stored)?;
        }
        Ok(identity)
    }

    pub fn node(&self) -> NodeId {
        self.stored.node
    }

    pub fn process(&self) -> ProcessToken {
        self.process
    }

    pub(crate) fn directory(&self) -> &DataDirectory {
        &self.directory
    }

    pub fn dir(&self) -> &Path {
        &self.directory.path
    }

    pub fn cluster_binding(&self) -> &ClusterBinding {
        &self.stored.belongs
    }

    /// The cluster that this node is in, or has agreed to join.
    pub fn cluster(&self) -> Option<&ClusterId> {
        match &self.stored.belongs {
            ClusterBinding::Nowhere => None,
            ClusterBinding::Proposed { cluster, .. } | ClusterBinding::Settled { cluster, .. } => Some(cluster),
        }
    }

    /// True if this node has served clients before, unopposed by the nodes in `--join`. Cluster formation then does not
    /// take it for a newcomer that has founded a second cluster by accident.
    pub(crate) fn has_served_clients(&self) -> bool {
        self.dir().join(SERVED_CLIENTS_FILE).exists()
    }

    pub(crate) fn mark_served_clients(&self) -> Result<()> {
        disk::write_atomically(&self.dir().join(SERVED_CLIENTS_FILE), b"")
    }

    pub fn is_settled(&self) -> bool {
        matches!(self.stored.belongs, ClusterBinding::Settled { .. })
    }

    /// True if the node has once caught up with its cluster and started in it.
    pub(crate) fn has_started(&self) -> bool {
        self.stored.incarnation > 0
    }

    /// True if a node has run in this directory before, in which case its log must exist.
    pub fn is_used(&self) -> bool {
        self.stored.incarnation > 0 || self.stored.belongs != ClusterBinding::Nowhere
    }

    /// Refuses to form a new cluster if the directory was lost. It may still join one.
    pub fn check_may_form_cluster(&self) -> Result<()> {
        refuse_if_lost(self.lost())
    }

    /// If the directory seems to have been lost, returns a message with the evidence and what to do.
    pub fn lost(&self) -> Option<String> {
        self.former_cluster.as_ref().map(|cluster| describe_lost_directory(self.dir(), cluster))
    }

    /// Increments and returns the node's incarnation, syncing it to the identity file and then to the marker. `known`
    /// is the last incarnation that the cluster has seen, which is higher if an older identity file was put back.
    pub fn next_incarnation(&mut self, known: u64) -> Result<u64> {
        let write = self.incarnation_writer(known);
        let incarnation = write()?;
        self.set_stored_incarnation(incarnation);
        Ok(incarnation)
    }

    /// Returns the I/O of [`Identity::next_incarnation`] as a closure, so that a hung disk blocks none of the caller's
    /// locks. Pass its result to [`Identity::set_stored_incarnation`], and do not change the identity in between.
    pub(crate) fn incarnation_writer(&self, known: u64) -> impl FnOnce() -> Result<u64> + use<> {
        let next = StoredIdentity { incarnation: self.stored.incarnation.max(known) + 1, ..self.stored.clone() };
        let dir = self.dir().to_owned();
        let marker = self.is_settled().then(|| self.marker());
        move || {
            next.write_to(&dir)?;
            if let Some(marker) = marker
                && let Err(e) = marker.record_incarnation_start(next.node, next.incarnation)
            {
                folder_marker::warn_marker_not_updated(&e);
            }
            Ok(next.incarnation)
        }
    }

    pub(crate) fn set_stored_incarnation(&mut self, incarnation: u64) {
        self.stored.incarnation = incarnation;
    }

    pub fn marker(&self) -> Arc<FolderMarker> {
        Arc::clone(&self.directory.marker)
    }

    /// Durably changes the cluster binding and, for a settled cluster, the marker.
    ///
    /// # Errors
    /// `Refused` if the directory has settled in another cluster, which is permanent.
    pub fn set_cluster_binding(&mut self, belongs: ClusterBinding) -> Result<()> {
        if let ClusterBinding::Settled { cluster: old, .. } = &self.stored.belongs
            && !matches!(&belongs, ClusterBinding::Settled { cluster, .. } if cluster == old)
        {
            return Err(Error::refused(format!("the data directory belongs to cluster {old} permanently")));
        }
        if let ClusterBinding::Settled { cluster, .. } = &belongs {
            // Write the marker first. After a crash between the two writes, a needless marker only causes a clear
            // refusal, whereas a missing marker would let a lost directory form a second cluster.
            self.directory.marker.set_cluster(cluster)?;
        }
        self.write_and_adopt(StoredIdentity { belongs, ..self.stored.clone() })?;
        self.former_cluster = None;
        Ok(())
    }

    /// Leaves a cluster that never admitted this node, so the directory holds none of its data. The node may join
    /// another cluster, but not form one.
    pub(crate) fn forget_cluster(&mut self) -> Result<()> {
        let former_cluster = self.cluster().cloned();
        self.write_and_adopt(StoredIdentity { belongs: ClusterBinding::Nowhere, ..self.stored.clone() })?;
        self.former_cluster = former_cluster;
        Ok(())
    }

    fn write_and_adopt(&mut self, stored: StoredIdentity) -> Result<()> {
        stored.write_to(self.dir())?;
        self.stored = stored;
        Ok(())
    }
}

/// Like [`Identity::check_may_form_cluster`], for an empty or missing directory. It writes nothing.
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
    pub fn read_from(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(IDENTITY_FILE);
        let found = disk::read_if_exists(&path).map_err(|e| disk::fatal_io_error("read", &path, &e))?;
        found.map(|bytes| codec::decode(EnvelopeKind::Identity, &bytes)).transpose()
    }

    pub fn write_to(&self, dir: &Path) -> Result<()> {
        disk::write_atomically(&dir.join(IDENTITY_FILE), &codec::encode_with_envelope(EnvelopeKind::Identity, self)?)
    }

    pub fn new_in_cluster(cluster: ClusterId) -> Result<Self> {
        Ok(Self {
            node: random_node_id()?,
            incarnation: 0,
            belongs: ClusterBinding::Settled { cluster, founding: Vec::new() },
        })
    }
}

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
