//! Decides how a node reacts when another cluster expects one of its members at this node's address.
//!
//! A member that starts with an empty directory and no `--join` founds a new cluster. Its former cluster keeps calling
//! it, and each such call is a [claim](AddressClaim). A claim counts only if the caller proves the secret. Without a
//! secret any caller counts, but such nodes listen only on loopback.
//!
//! | the claimed node | then |
//! | --- | --- |
//! | was restored or recovered | serves, and warns: the caller is probably from the cluster that it replaces |
//! | is alone, and has founded its cluster within [`NEW_CLUSTER_AGE_MAX`] | yields |
//! | is alone, and holds no data | yields |
//! | is any other node | serves, and warns: the claim may be stale |
//!
//! A node that *yields* refuses all proposals and peers and is not ready, but deletes nothing. It stays so even after a
//! restart, because it is still a second cluster when the first is down or has replaced the member.

use std::{
    convert::Infallible,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::{limits::HEARTBEAT_INTERVAL, raft_handle::RaftHandle},
    disk::{self, identity::data_directory::data_directory_age},
    error::{Error, Result},
    machine::Replica,
    net::{AddressClaim, LocalNode, yielded_refusal},
    propose::Proposals,
};

/// A node that has yielded describes the claim in this file of its data directory. Older versions ignore it.
const CLAIM_FILE: &str = "identity.claimed";
/// A cluster younger than this yields even if it holds data, because the other nodes may return minutes later.
const NEW_CLUSTER_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a lone founder waits for a claim after opening its peer port. A leader redials at each heartbeat.
const FIRST_CLAIM_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// The warning stays this long after the last claim, so that it outlasts the caller's backoff.
const CLAIM_WARNING_DURATION: Duration = Duration::from_secs(15);

#[derive(Clone, Copy)]
struct OwnCluster {
    is_alone: bool,
    /// Time since the founding of the cluster; `None` if it is not known.
    age: Option<Duration>,
    has_data: bool,
    /// True if the cluster was restored from a backup, or recovered from one node.
    has_predecessor: bool,
}

impl OwnCluster {
    fn must_yield(self) -> bool {
        let is_new = self.age.is_some_and(|age| age < NEW_CLUSTER_AGE_MAX);
        self.is_alone && !self.has_predecessor && (is_new || !self.has_data)
    }
}

/// Reacts to the claims that the handshake records.
pub(crate) struct AddressClaimMonitor {
    local: Arc<LocalNode>,
    consensus: RaftHandle,
    replica: Arc<Replica>,
    proposals: Arc<Proposals>,
    /// Tracks writes to the data directory, so that the store waits for them before it unlocks the directory.
    tasks: TaskTracker,
    opened_at: Instant,
    warning: watch::Sender<Option<String>>,
}

impl AddressClaimMonitor {
    pub fn new(
        local: Arc<LocalNode>,
        consensus: RaftHandle,
        replica: Arc<Replica>,
        proposals: Arc<Proposals>,
        tasks: TaskTracker,
    ) -> Self {
        Self {
            local,
            consensus,
            replica,
            proposals,
            tasks,
            opened_at: Instant::now(),
            warning: watch::Sender::default(),
        }
    }

    /// Reads the claim, if any, that an earlier process in this data directory yielded to.
    ///
    /// # Errors
    /// `Fatal` when the disk fails.
    pub fn read_stored_claim(dir: &Path) -> Result<Option<String>> {
        let file = dir.join(CLAIM_FILE);
        let claim = disk::read_if_exists(&file).map_err(|e| disk::fatal_io_error("read", &file, &e))?;
        Ok(claim.map(|claim| String::from_utf8_lossy(&claim).into_owned()))
    }

    /// The warning of a node that keeps serving although its address is claimed.
    pub fn warning(&self) -> Option<String> {
        self.warning.borrow().clone()
    }

    /// Reacts to any claims before the node serves. `is_founder` means that this process has founded its cluster. A
    /// lone founder briefly waits for a claim, so that it never becomes ready next to a running cluster.
    pub async fn check_before_start(&self, is_founder: bool) {
        let mut claims = self.local.address_claims.newest.subscribe();
        if is_founder && self.is_alone() {
            _ = timeout_at(self.opened_at + FIRST_CLAIM_TIMEOUT, claims.wait_for(Option::is_some)).await;
        }
        self.react_to_newest_claim(is_founder).await;
    }

    /// Reacts to each claim. The node must have caught up, because its state shows whether it holds data.
    pub async fn run(&self, is_founder: bool) -> Infallible {
        let mut claims = self.local.address_claims.newest.subscribe();
        loop {
            self.react_to_newest_claim(is_founder).await;
            // Wait for the next claim, and drop the warning if none comes in time.
            while timeout(CLAIM_WARNING_DURATION, claims.changed()).await.is_err() {
                self.warning.send_replace(None);
            }
        }
    }

    async fn react_to_newest_claim(&self, is_founder: bool) {
        if self.local.address_claims.has_yielded() {
            return;
        }
        let newest = self.local.address_claims.newest.borrow().clone();
        let Some(AddressClaim { cluster, caller }) = newest else { return };
        // The replacement for a lost node is called by its own cluster before it has joined. That is no conflict.
        if self.local.cluster().as_ref() == Some(&cluster) {
            return;
        }
        let own_cluster = OwnCluster {
            is_alone: self.is_alone(),
            age: if is_founder { Some(self.opened_at.elapsed()) } else { data_directory_age(self.local.dir()) },
            has_data: self.replica.read(|state| state.namespaces_after(None).next().is_some()),
            has_predecessor: self.replica.read(|state| !state.predecessors().is_empty()),
        };
        let claim = format!("cluster {cluster}, in which {caller} runs, has a member at this node's address");
        if own_cluster.must_yield() {
            self.stop_serving(&claim);
            self.store_claim(claim).await;
        } else {
            self.warn(&claim);
        }
    }

    /// Yields to a claim, for the life of this process.
    pub fn stop_serving(&self, claim: &str) {
        let why = format!(
            "{claim}, and this node has founded a cluster of its own: this would cause a split brain, so it serves no \
             clients. Stop it. If {directory} is the wrong data directory or its disk is not mounted, correct that and \
             start it. If its data is lost, move that directory aside, start it with --join and the peer addresses of \
             that cluster, and run \"moim node replace {name}\" there once it has caught up. If this node should run \
             alone, remove the member from that cluster, delete {file} and start it",
            directory = self.local.dir().display(),
            name = self.local.peer.name,
            file = self.claim_file().display(),
        );
        self.proposals.close(&yielded_refusal("this node"));
        self.warning.send_replace(None);
        tracing::error!("{why}");
        self.local.address_claims.yielded.send_replace(Some(why));
    }

    async fn store_claim(&self, claim: String) {
        let file = self.claim_file();
        let stored = self.tasks.spawn_blocking(move || disk::write_atomically(&file, claim.as_bytes())).await;
        if let Err(error) = stored.unwrap_or_else(|e| Err(Error::fatal(e))) {
            tracing::warn!("this node will not remember that cluster after a restart: {}", error.why());
        }
    }

    fn warn(&self, claim: &str) {
        let warning = format!(
            "{claim}. This node keeps serving its own cluster. If it should be that member, start it with that \
             member's data directory, or with an empty one and --join if that data is lost. If it belongs here, \
             remove the member from that cluster (moim node remove), or stop that cluster's nodes if it was abandoned"
        );
        let previous = self.warning.send_replace(Some(warning.clone()));
        if previous.is_none() {
            tracing::warn!("{warning}");
        }
    }

    fn is_alone(&self) -> bool {
        matches!(self.consensus.members()[..], [(only, _)] if only == self.local.node())
    }

    fn claim_file(&self) -> PathBuf {
        self.local.dir().join(CLAIM_FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lone_node_that_is_new_or_empty_yields() {
        let lone_and_empty =
            OwnCluster { is_alone: true, age: Some(Duration::ZERO), has_data: false, has_predecessor: false };
        assert!(OwnCluster { has_data: true, ..lone_and_empty }.must_yield(), "it is new");
        assert!(!OwnCluster { is_alone: false, ..lone_and_empty }.must_yield());
        assert!(!OwnCluster { has_predecessor: true, ..lone_and_empty }.must_yield());
        for age in [Some(NEW_CLUSTER_AGE_MAX), None] {
            assert!(OwnCluster { age, ..lone_and_empty }.must_yield(), "it is not new, but empty");
            assert!(!OwnCluster { age, has_data: true, ..lone_and_empty }.must_yield());
        }
    }
}
