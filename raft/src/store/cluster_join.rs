//! Runs a node. It forms or finds its cluster and catches up, reporting any delay. From then on it sends its proposals
//! to the leader, and asks to be readmitted whenever it is isolated.
//!
//! A `Join` request carries the node's name and address. Sending it admits a new node, readmits a forgotten one, or
//! updates a member's name and address. `join_addrs` are the addresses in `--join`.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;

use super::{LIST_MEMBERS_TIMEOUT, Store};
use crate::{
    cluster::{
        batch_sender::BatchSender,
        formation::{Formation, FormationOutcome},
        limits::LOST_CLUSTER_TIMEOUT,
        majority,
    },
    error::{Error, Result},
    net::{CallRequest, CallResponse, FromLeader, clone_refusal},
    raft::{NodeId, Peer},
};

const CATCH_UP_RETRY_DELAY: Duration = Duration::from_millis(200);
const REJOIN_INTERVAL: Duration = Duration::from_secs(1);
const VOTER_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl Store {
    /// Runs the node until it stops, and then reports the reason. A node that is already removed only waits until the
    /// others *expel* it, by refusing its connections.
    pub(super) async fn run_node(self, formation: Arc<Formation>, join_addrs: Vec<String>, sender: BatchSender) {
        let why = if self.is_removed() {
            sender.wait_for_expulsion().await
        } else {
            match self.enter_cluster_and_catch_up(&formation, &join_addrs).await {
                Ok(outcome) => self.run_in_cluster(&outcome, &join_addrs, &sender).await,
                Err(e) => e,
            }
        };
        // No task sends proposals any more, so waiting and later proposals fail at once.
        self.0.proposals.refuse(&why.to_string());
        self.0.node_failure.send_replace(Some(why));
    }

    async fn run_in_cluster(&self, outcome: &FormationOutcome, join_addrs: &[String], sender: &BatchSender) -> Error {
        let is_founder = matches!(outcome, FormationOutcome::Found { .. });
        // Another cluster that expects a member at this node's address *claims* it, which may stop this node serving.
        self.0.address_claims.check_before_start(is_founder).await;
        tokio::select! {
            why = sender.run() => why,
            never = self.0.address_claims.run(is_founder) => match never {},
            never = self.rejoin_while_isolated(join_addrs) => match never {},
        }
    }

    /// Asks to be readmitted while no leader is heard. After a long silence the cluster may have forgotten this node,
    /// and then no leader would ever contact it again.
    async fn rejoin_while_isolated(&self, join_addrs: &[String]) -> Infallible {
        let isolated_after = LOST_CLUSTER_TIMEOUT.min(self.0.members.replace_after);
        loop {
            tokio::time::sleep(REJOIN_INTERVAL).await;
            if self.0.last_contact.borrow().is_some_and(|at| at.elapsed() >= isolated_after) {
                // Unlike `send_address`, skip this node, because a former leader that is cut off would admit itself.
                join_all(self.other_addresses(join_addrs).iter().map(|addr| self.request_join(addr))).await;
            }
        }
    }

    fn other_addresses(&self, join_addrs: &[String]) -> BTreeSet<String> {
        let others = self.0.consensus.members().into_iter().filter(|(id, _)| *id != self.node());
        others.map(|(_, other)| other.addr).chain(join_addrs.iter().cloned()).collect()
    }

    async fn request_join(&self, addr: &str) -> Vec<Result<CallResponse>> {
        let request = CallRequest::Join { id: self.node(), peer: self.0.local.peer.clone() };
        self.0.peers.call_each_address(addr, &request, LIST_MEMBERS_TIMEOUT).await
    }

    async fn enter_cluster_and_catch_up(
        &self,
        formation: &Formation,
        join_addrs: &[String],
    ) -> Result<FormationOutcome> {
        let outcome = formation.run(join_addrs).await?;
        if let FormationOutcome::Found { cluster, members } = &outcome {
            tracing::info!(%cluster, voters = members.len(), "forming the cluster");
            let members: BTreeMap<_, Peer> = members.iter().cloned().collect();
            match self.0.consensus.raft.initialize(members).await {
                Ok(()) => {}
                // An earlier attempt has already initialised Raft.
                Err(openraft::errors::RaftError::APIError(_)) => {}
                Err(e) => return Err(Error::fatal(e)),
            }
        }
        tokio::select! {
            () = self.catch_up_with_retries(join_addrs) => {}
            refusal = self.wait_for_clone_refusal() => return Err(refusal),
        }
        // Before the node can appear ready, check whether `--join` leads to another cluster, and compare clocks.
        formation.wait_for_join_check().await;
        self.0.clock.compare_clocks().await;
        Ok(outcome)
    }

    /// Probes the members until one refuses this process as a clone, which is a second process with a running node's
    /// id. This runs only until the node has caught up. After that, a member could refuse it as a clone only because
    /// that member has an outdated address.
    async fn wait_for_clone_refusal(&self) -> Error {
        loop {
            tokio::time::sleep(CATCH_UP_RETRY_DELAY).await;
            let failed = self.probe_for_failures(self.0.consensus.members()).await;
            if let Some(why) = failed.iter().find_map(|(_, error)| clone_refusal(error)) {
                return Error::refused(why);
            }
        }
    }

    async fn probe_for_failures(&self, nodes: Vec<(NodeId, Peer)>) -> Vec<(Peer, Error)> {
        let probes = nodes.into_iter().map(async |(id, peer)| {
            let response = self.0.peers.call(id, &peer.addr, &CallRequest::Probe, VOTER_PROBE_TIMEOUT).await;
            response.err().map(|error| (peer, error))
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    /// Catching up ensures that a node serves no older state than before its restart. openraft's own check for that
    /// needs a log without an uncommitted tail, which may never happen under load.
    async fn catch_up_with_retries(&self, join_addrs: &[String]) {
        while let Err(e) = self.catch_up(join_addrs).await {
            let why = self.explain_catch_up_delay().await.unwrap_or_else(|| e.why().to_owned());
            self.report_catch_up_delay(&why);
            // `catch_up` sends the address only if it differs from the one in this node's log. But an earlier start may
            // have given the leader another address, in an entry that never reached this log, so send it in any case.
            let is_address_unchanged = self.outdated_own_peer().await.is_none();
            if is_address_unchanged {
                _ = self.send_address(join_addrs).await;
            }
            tokio::time::sleep(CATCH_UP_RETRY_DELAY).await;
        }
        self.0.startup_note.send_replace(String::new());
    }

    async fn catch_up(&self, join_addrs: &[String]) -> Result<()> {
        self.send_address_if_changed(join_addrs).await?;
        self.linearizable().await?;
        // The log may only now have received an entry with the name or address from an earlier start.
        self.send_address_if_changed(join_addrs).await
    }

    async fn explain_catch_up_delay(&self) -> Option<String> {
        let snapshot_progress = self.progress().snapshot.map(|stage| stage.to_string());
        let leader_note = self.leader_note_on_this_node().await;
        match snapshot_progress.or(leader_note) {
            Some(why) => Some(why),
            None => self.describe_missing_voters().await,
        }
    }

    /// Shows the reason in the node's status, and logs it unless it differs from the last one only in its numbers.
    fn report_catch_up_delay(&self, why: &str) {
        let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        let previous = self.0.startup_note.send_replace(why.to_owned());
        if without_digits(&previous) != without_digits(why) {
            tracing::warn!("this node is still catching up with the log: {why}");
        }
    }

    /// This node's name and address according to its log, if they differ from its settings.
    async fn outdated_own_peer(&self) -> Option<Peer> {
        self.0.consensus.newest_member_by_id(self.node()).await.filter(|known| *known != self.0.local.peer)
    }

    /// Tells the leader this node's name and address if new settings have changed them. Other nodes that receive the
    /// request use the new address in the meantime.
    ///
    /// # Errors
    /// `Refused` with the leader's reason; `Unavailable` when no leader was found.
    async fn send_address_if_changed(&self, join_addrs: &[String]) -> Result<()> {
        let peer = &self.0.local.peer;
        let Some(known) = self.outdated_own_peer().await else { return Ok(()) };
        // The first node of a restored cluster has neither name nor address until it starts.
        let known = if known.name.is_empty() { "an unnamed node".to_owned() } else { known.to_string() };
        self.send_address(join_addrs).await.map_err(|e| match e {
            Error::Unavailable(why) => Error::unavailable(format!("the cluster knows this node as {known}, and {why}")),
            other => other,
        })?;
        tracing::info!("this node has moved. The cluster now knows it as {peer} instead of {known}");
        Ok(())
    }

    /// Sends this node's name and address to the leader, through any node. Idempotent.
    async fn send_address(&self, join_addrs: &[String]) -> Result<()> {
        let me = self.node();
        let peer = &self.0.local.peer;
        // Try this node first, in case it leads and needs no other voter to confirm the address.
        if let FromLeader::Leader(admitted) = self.0.members.admit_learner(me, peer.clone(), me).await {
            return admitted.map_err(Error::refused);
        }
        let mut failures = BTreeSet::new();
        for addr in self.other_addresses(join_addrs) {
            for response in self.request_join(&addr).await {
                match response {
                    Ok(CallResponse::Join(FromLeader::Leader(admitted))) => return admitted.map_err(Error::refused),
                    Ok(_) => {}
                    Err(e) => _ = failures.insert(format!("; {}", e.why())),
                }
            }
        }
        let failures: String = failures.into_iter().collect();
        let advice = "If the other nodes are running, check that they can reach this address: --advertise-peer, \
            --peer, firewalls";
        Err(Error::unavailable(format!("no leader has recorded that it is {peer} now{failures}. {advice}")))
    }

    /// The remark on this node in the leader's member list, if it is a voter. A learner's has its own status field.
    async fn leader_note_on_this_node(&self) -> Option<String> {
        let members = self.members().await.ok()?;
        members.into_iter().find(|member| member.node == self.node() && member.voter)?.note
    }

    /// If too few voters respond for a majority, names one that refuses this node, or else all that are missing.
    async fn describe_missing_voters(&self) -> Option<String> {
        let me = self.node();
        let voters = self.0.consensus.voters();
        let other_voters = voters.iter().filter(|(id, _)| *id != me).cloned().collect();
        let missing = self.probe_for_failures(other_voters).await;
        let total = voters.len();
        let need = majority(total);
        if total == 0 || total - missing.len() >= need {
            return None;
        }
        for (peer, error) in &missing {
            if let Error::Refused(why) = error {
                return Some(format!("{peer} refuses this node: {why}"));
            }
        }
        let missing: Vec<String> = missing.iter().map(|(peer, _)| peer.to_string()).collect();
        let missing = missing.join(", ");
        Some(format!("{need} of {total} voters must be running, and these do not answer: {missing}; start them too"))
    }
}
