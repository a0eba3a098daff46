//! Cluster formation: how empty nodes find each other and form exactly one cluster.
//!
//! A node without a cluster polls the addresses that it was given. If it finds a formed cluster, it adopts that
//! cluster's id and asks to join. If enough empty nodes see each other, the one with the lowest id becomes the
//! *founder*. A node refuses a founder that is not on its own list, so that surplus nodes join as learners.
//!
//! # Why there are never two clusters
//!
//! Forming is a two-phase commit whose coordinator is the founder:
//!
//! 1. The founder stores its *proposal* (a new cluster id and the members) and sends it to the members.
//! 2. A member that has accepted nothing else stores the proposal and accepts. It is now bound to this founder, and
//!    refuses all others.
//! 3. When all have accepted in one round, the founder stores that the cluster is *settled*, provided that its own
//!    identity still holds that proposal (checked under one lock). The cluster exists from this moment on.
//!
//! Take two founders whose proposals share a node, which is bound to the first. The node is released only when a later
//! probe shows that the first founder has given up its proposal. That proposal can then never settle, because the
//! founder's next one has a new id. If the shared node is itself a founder, it holds one proposal at a time and can
//! settle only that. Hence at most one of two overlapping proposals settles. A refusal in step 2 stores nothing, so it
//! can only keep a proposal from settling.
//!
//! A proposal has `expected_voters` members, so two disjoint ones require at least twice that many known nodes. In that
//! case a founder waits to see every known node, so both would choose the same lowest ids. Nodes that were given
//! disjoint lists are not protected.
//!
//! # Crashes
//!
//! Every step is on disk before another node learns of it. A founder that stopped before step 3 resends the same
//! cluster id; after step 3 it returns [`FormationOutcome::Found`] again until Raft is initialised. A member that
//! stopped is still bound.
//!
//! If a founder loses its disk between steps 1 and 3, its members stay bound and report it, and an operator clears
//! their directories, which hold no data yet. An emptied directory that once belonged to a cluster takes no part in
//! forming. A node that lost its whole disk cannot tell, and without `--join` it founds a new cluster. It stops serving
//! when its former cluster calls (`claimed_address`).

mod claimed_address;
mod join_to_other_cluster;
mod next_step;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

pub(crate) use self::claimed_address::AddressClaimMonitor;
pub use self::join_to_other_cluster::{ForeignClusterStatus, OwnClusterFacts};
use self::next_step::{
    FormationProbeResults, FormationStep, ListedNodes, next_formation_step, waiting_for_founder_message,
};
use super::clock::wall_clock;
use crate::{
    disk::identity::{ClusterBinding, ClusterId, FoundingMembers, Identity, new_cluster_id},
    error::{Error, Result},
    net::{CallRequest, CallResponse, Consensus, FromLeader, LocalNode, Peers, ProbeResponse, RemoteNode},
    raft::NodeId,
};

/// Timeout of each request. A node that takes longer counts as absent in this round.
const FORMATION_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const FORMATION_ROUND_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationOutcome {
    /// This node is to *found* the cluster, by initialising Raft with these members now.
    Found { cluster: ClusterId, members: FoundingMembers },
    /// This node is in the cluster: as one of its first voters, as a learner that was just added, or since an earlier
    /// start.
    Member { cluster: ClusterId },
}

/// This node's part in forming a cluster. It sends requests to the other nodes and handles theirs.
pub struct Formation {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    consensus: Arc<dyn Consensus>,
    expected_voters: usize,
    /// The nodes that `--join` leads to. `None` until [`Formation::run`] is called.
    listed_nodes: Mutex<Option<ListedNodes>>,
    wait_reason: watch::Sender<String>,
    foreign_cluster: watch::Sender<ForeignClusterStatus>,
    /// True while the node must not start, because `--join` may lead to another cluster.
    is_join_unchecked: watch::Sender<bool>,
}

impl Formation {
    pub fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        consensus: Arc<dyn Consensus>,
        expected_voters: usize,
    ) -> Self {
        Self {
            local,
            peers,
            consensus,
            expected_voters: expected_voters.max(1),
            listed_nodes: Mutex::default(),
            wait_reason: watch::Sender::default(),
            foreign_cluster: watch::Sender::default(),
            is_join_unchecked: watch::Sender::new(false),
        }
    }

    /// Why the node is waiting; empty once it is in a cluster.
    pub fn waiting(&self) -> watch::Receiver<String> {
        self.wait_reason.subscribe()
    }

    /// Set while this node is alone in its cluster and `--join` leads to a node of another one; empty otherwise.
    pub fn foreign_cluster_status(&self) -> watch::Receiver<ForeignClusterStatus> {
        self.foreign_cluster.subscribe()
    }

    /// Runs until this node is in a cluster. May be dropped at any point and run again.
    ///
    /// # Errors
    /// `Refused` when waiting cannot help: the directory is empty, a marker shows that it once belonged to a cluster,
    /// and there is nowhere to join. `Fatal` when the disk fails.
    pub async fn run(&self, join: &[String]) -> Result<FormationOutcome> {
        if join.is_empty() && !self.local.identity().is_settled() {
            self.check_may_form(&self.local.identity())?;
        }
        *self.listed_nodes.lock() = Some(ListedNodes::unprobed(join));
        loop {
            match self.run_round(join).await {
                Ok(Some(outcome)) => {
                    self.wait_reason.send_replace(String::new());
                    return Ok(outcome);
                }
                Ok(None) => {}
                Err(Error::Unavailable(why)) => self.set_wait_reason(why),
                Err(e) => return Err(e),
            }
            sleep(FORMATION_ROUND_INTERVAL).await;
        }
    }

    /// Probes once and acts on the results. Returns `None` if another round is needed.
    async fn run_round(&self, join: &[String]) -> Result<Option<FormationOutcome>> {
        if let Some(outcome) = self.existing_cluster().await? {
            return Ok(Some(outcome));
        }
        // The binding says which cluster or proposal this node belongs to. Another founder's proposal can change it
        // during the probes, so later writes compare with this copy.
        let binding = self.cluster_binding();
        let seen = self.probe_addresses(join, &binding).await;
        // A node that is bound to another founder waits until that cluster has formed or was given up.
        if let ClusterBinding::Proposed { cluster, founder, .. } = &binding
            && *founder != self.local.node()
            && !has_cluster_formed(cluster, &seen)
        {
            if has_founder_given_up(*founder, cluster, &seen) {
                self.compare_and_swap_binding(&binding, ClusterBinding::Nowhere)?;
            } else {
                self.set_wait_reason(waiting_for_founder_message(cluster, *founder, &seen));
            }
            return Ok(None);
        }
        *self.listed_nodes.lock() = Some(ListedNodes::probed(join, &seen));
        match next_formation_step(&self.probe_response(), &seen) {
            FormationStep::Join { cluster } => self.join_existing_cluster(&binding, cluster, &seen).await,
            FormationStep::Propose { members } => self.form_new_cluster(members).await,
            FormationStep::Wait(why) => {
                self.set_wait_reason(why);
                Ok(None)
            }
        }
    }

    /// Returns the outcome if this node is already in a cluster: either Raft knows the cluster, or this node settled it
    /// and stopped before initialising Raft.
    async fn existing_cluster(&self) -> Result<Option<FormationOutcome>> {
        let is_raft_initialized = self.consensus.initialized().await?;
        let binding = self.cluster_binding();
        match binding.clone() {
            ClusterBinding::Nowhere if is_raft_initialized => Err(Error::refused(format!(
                "the data directory {} has a Raft log but belongs to no cluster: its identity file was replaced. Move \
                 the directory aside, and start with an empty one",
                self.local.dir().display()
            ))),
            // The founder has replicated to this node, so the proposal has settled.
            ClusterBinding::Proposed { cluster, .. } if is_raft_initialized => {
                let settled = self.compare_and_swap_binding(&binding, settled_member_binding(cluster.clone()))?;
                Ok(settled.then_some(FormationOutcome::Member { cluster }))
            }
            ClusterBinding::Settled { cluster, .. } if is_raft_initialized => {
                Ok(Some(FormationOutcome::Member { cluster }))
            }
            // Only the founder stores the founding members.
            ClusterBinding::Settled { cluster, founding: members } if !members.is_empty() => {
                Ok(Some(FormationOutcome::Found { cluster, members }))
            }
            _ => Ok(None),
        }
    }

    /// Probes all given addresses, and the members of a proposal that this node is bound to.
    async fn probe_addresses(&self, join: &[String], binding: &ClusterBinding) -> FormationProbeResults {
        let mut addrs: BTreeSet<String> = join.iter().cloned().collect();
        if let ClusterBinding::Proposed { members, .. } = binding {
            let others = members.iter().filter(|(id, _)| *id != self.local.node());
            addrs.extend(others.map(|(_, peer)| peer.addr.clone()));
        }
        let mut seen = FormationProbeResults::default();
        for responses in join_all(addrs.iter().map(|addr| self.probe_address(addr))).await {
            match responses {
                Ok(nodes) => seen.nodes.extend(nodes.into_iter().map(|probed| (probed.node, probed))),
                Err(why) => seen.missing.push(why),
            }
        }
        seen.nodes.remove(&self.local.node());
        seen
    }

    /// Probes the nodes behind an address. A name counts as missing only if none of its addresses responds, because one
    /// node may have several.
    async fn probe_address(&self, addr: &str) -> std::result::Result<Vec<ProbeResponse>, String> {
        let mut nodes = Vec::new();
        let mut failure = None;
        let mut refusal = None;
        for response in self.peers.call_each_address(addr, &CallRequest::Probe, FORMATION_REQUEST_TIMEOUT).await {
            match response {
                Ok(CallResponse::Probe(probed)) => nodes.push(probed),
                Ok(_) => failure = Some(format!("{addr} sent a mismatched response")),
                Err(Error::Refused(why)) => refusal = Some(why),
                Err(e) => failure = Some(e.why().to_owned()),
            }
        }
        // This node's own response must not hide that the others refuse its secret.
        let has_other_responded = nodes.iter().any(|probed| probed.node != self.local.node());
        match (refusal, failure) {
            (Some(why), _) if !has_other_responded => Err(why),
            (_, Some(why)) if nodes.is_empty() => Err(why),
            _ => Ok(nodes),
        }
    }

    /// Adopts the cluster's id, then asks each of its nodes until the leader adds this node.
    async fn join_existing_cluster(
        &self,
        before: &ClusterBinding,
        cluster: ClusterId,
        seen: &FormationProbeResults,
    ) -> Result<Option<FormationOutcome>> {
        if let Some(why) = self.local.identity().lost() {
            tracing::warn!("{why}. This node is joining cluster {cluster} as a new node");
        }
        let is_settled = matches!(before, ClusterBinding::Settled { .. })
            || self.compare_and_swap_binding(before, settled_member_binding(cluster.clone()))?;
        if !is_settled {
            return Ok(None);
        }

        let request = CallRequest::Join { id: self.local.node(), peer: self.local.peer.clone() };
        let mut why = format!("cluster {cluster} has no leader now");
        for node in seen.nodes.values().filter(|node| node.formed) {
            match self.peers.call(node.node, &node.peer.addr, &request, FORMATION_REQUEST_TIMEOUT).await {
                Ok(CallResponse::Join(FromLeader::Leader(Ok(())))) => {
                    return Ok(Some(FormationOutcome::Member { cluster }));
                }
                Ok(CallResponse::Join(FromLeader::Leader(Err(refused)))) => {
                    why = format!("cluster {cluster} does not admit this node: {refused}");
                }
                Ok(_) => {}
                Err(e) => why = format!("cluster {cluster}: {e}"),
            }
        }
        self.set_wait_reason(format!("waiting to join: {why}"));
        Ok(None)
    }

    /// Runs the founder's side of the two-phase commit.
    async fn form_new_cluster(&self, members: FoundingMembers) -> Result<Option<FormationOutcome>> {
        let Some(cluster) = self.store_proposal(&members)? else { return Ok(None) };
        let request = &CallRequest::Form { cluster: cluster.clone(), members: members.clone() };
        let others = members.iter().filter(|(id, _)| *id != self.local.node());
        let responses = join_all(others.map(|(id, peer)| async move {
            match self.peers.call(*id, &peer.addr, request, FORMATION_REQUEST_TIMEOUT).await {
                Ok(CallResponse::Form(response)) => response.map_err(|why| format!("{peer}: {why}")),
                Ok(_) => Err(format!("{peer} sent a mismatched response")),
                Err(e) => Err(format!("{peer}: {e}. If it is running, check its --advertise-peer")),
            }
        }));
        let refusals: Vec<String> = responses.await.into_iter().filter_map(Result::err).collect();
        if !refusals.is_empty() {
            self.set_wait_reason(format!(
                "waiting for all members to accept cluster {cluster}: {}",
                refusals.join("; ")
            ));
            return Ok(None);
        }

        // Step 3. It fails if this node accepted another founder's proposal while it waited for the responses.
        let founder = self.local.node();
        let held = ClusterBinding::Proposed { cluster: cluster.clone(), founder, members: members.clone() };
        let settled = ClusterBinding::Settled { cluster: cluster.clone(), founding: members.clone() };
        let has_settled = self.compare_and_swap_binding(&held, settled)?;
        Ok(has_settled.then_some(FormationOutcome::Found { cluster, members }))
    }

    /// Step 1: stores this node's proposal, reusing the cluster id if it still holds one. `None` if bound elsewhere.
    fn store_proposal(&self, members: &FoundingMembers) -> Result<Option<ClusterId>> {
        let mut identity = self.local.identity();
        self.check_may_form(&identity)?;
        let founder = self.local.node();
        let cluster = match identity.cluster_binding() {
            ClusterBinding::Nowhere => new_cluster_id()?,
            ClusterBinding::Proposed { cluster, founder: by, .. } if *by == founder => cluster.clone(),
            _ => return Ok(None),
        };
        let proposal = ClusterBinding::Proposed { cluster: cluster.clone(), founder, members: members.clone() };
        if *identity.cluster_binding() != proposal {
            identity.set_cluster_binding(proposal)?;
        }
        Ok(Some(cluster))
    }

    /// Responds to formation requests. Returns `None` for all others, including `Join`, which only the leader serves.
    pub async fn handle_peer_request(&self, from: &RemoteNode, request: &CallRequest) -> Option<CallResponse> {
        match request {
            CallRequest::Probe => Some(CallResponse::Probe(self.probe_response())),
            CallRequest::Form { cluster, members } => Some(CallResponse::Form(
                self.accept_proposal(from.node, cluster, members).await.map_err(|e| e.to_string()),
            )),
            _ => None,
        }
    }

    /// Step 2: binds this node to the founder `from`, or returns why it refuses.
    async fn accept_proposal(&self, from: NodeId, cluster: &ClusterId, members: &FoundingMembers) -> Result<()> {
        let me = self.local.node();
        if self.consensus.initialized().await? {
            return Err(Error::refused("this node is in a cluster"));
        }
        if members.len() != self.expected_voters {
            return Err(Error::refused(format!(
                "{} members; this node expects {}",
                members.len(),
                self.expected_voters
            )));
        }
        let ids: Vec<NodeId> = members.iter().map(|(id, _)| *id).collect();
        let is_strictly_sorted = ids.is_sorted_by(|a, b| a < b);
        let is_well_formed = is_strictly_sorted && ids.first() == Some(&from) && ids.contains(&me);
        if !is_well_formed {
            return Err(Error::refused("the member ids must be sorted, start with the founder and include this node"));
        }

        let is_founder_allowed =
            self.listed_nodes.lock().as_ref().is_some_and(|listed| listed.allows_founder(cluster, members));
        let mut identity = self.local.identity();
        self.check_may_form(&identity)?;
        match identity.cluster_binding() {
            // The founder may repeat or revise its proposal.
            ClusterBinding::Proposed { founder, .. } if *founder == from => {}
            ClusterBinding::Proposed { cluster, founder, .. } if *founder != me => {
                return Err(Error::refused(format!("has agreed to cluster {cluster} of node {founder:016x}")));
            }
            ClusterBinding::Settled { cluster, .. } => return Err(Error::refused(format!("is in cluster {cluster}"))),
            // If this node has a proposal of its own, it gives that up, because `from` has a lower id. This is safe,
            // since no other node can settle that proposal.
            ClusterBinding::Nowhere | ClusterBinding::Proposed { .. } if is_founder_allowed => {}
            ClusterBinding::Nowhere | ClusterBinding::Proposed { .. } => {
                return Err(Error::refused(
                    "waits for the nodes in its own --join, which does not lead to the founder",
                ));
            }
        }
        identity.set_cluster_binding(ClusterBinding::Proposed {
            cluster: cluster.clone(),
            founder: from,
            members: members.clone(),
        })
    }

    fn check_may_form(&self, identity: &Identity) -> Result<()> {
        identity.check_may_form_cluster()?;
        self.local.secret.check_strength()
    }

    fn probe_response(&self) -> ProbeResponse {
        let identity = self.local.identity();
        ProbeResponse {
            node: identity.node(),
            peer: self.local.peer.clone(),
            cluster: identity.cluster().cloned(),
            formed: identity.is_settled(),
            expect: self.expected_voters as u64,
            barred: self.check_may_form(&identity).err().map(|e| e.to_string()),
            #[expect(clippy::disallowed_methods, reason = "the other nodes compare their clocks with this one")]
            clock_ms: wall_clock(),
        }
    }

    fn cluster_binding(&self) -> ClusterBinding {
        self.local.identity().cluster_binding().clone()
    }

    /// Changes `before` to `after`. Returns false if a proposal was accepted since `before` was read. Every decision
    /// based on earlier observations must be stored this way.
    fn compare_and_swap_binding(&self, before: &ClusterBinding, after: ClusterBinding) -> Result<bool> {
        let mut identity = self.local.identity();
        if identity.cluster_binding() != before {
            return Ok(false);
        }
        identity.set_cluster_binding(after)?;
        Ok(true)
    }

    fn set_wait_reason(&self, why: String) {
        self.wait_reason.send_if_modified(|current| {
            let has_changed = *current != why;
            if has_changed {
                tracing::info!("{why}");
                *current = why;
            }
            has_changed
        });
    }
}

fn has_cluster_formed(cluster: &ClusterId, seen: &FormationProbeResults) -> bool {
    seen.nodes.values().any(|node| node.formed && node.cluster.as_ref() == Some(cluster))
}

/// A founder stores its proposal before sending it, so its absence in a later probe means that it was given up.
fn has_founder_given_up(founder: NodeId, cluster: &ClusterId, seen: &FormationProbeResults) -> bool {
    seen.nodes.get(&founder).is_some_and(|probed| probed.cluster.as_ref() != Some(cluster))
}

fn settled_member_binding(cluster: ClusterId) -> ClusterBinding {
    ClusterBinding::Settled { cluster, founding: Vec::new() }
}
