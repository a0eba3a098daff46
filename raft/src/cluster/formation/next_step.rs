//! Decides from its probes of the `--join` addresses whether a node joins a cluster, proposes one or waits, and whether
//! it accepts another node's proposal. Does no I/O.
//!
//! The proposer is the *founder*: the node with the lowest id. A node is `formed` once its cluster id is final, even if
//! it is not admitted yet. A `barred` node may join a cluster, but not help to form one.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    disk::identity::{ClusterId, FoundingMembers},
    net::{ProbeResponse, protocol::preamble::NOT_A_PEER_PORT},
    raft::NodeId,
};

/// The result of probing all known addresses once, excluding this node.
#[derive(Default)]
pub(super) struct FormationProbeResults {
    pub(super) nodes: BTreeMap<NodeId, ProbeResponse>,
    /// One error for each address that did not respond.
    pub(super) missing: Vec<String>,
}

/// The nodes behind this node's `--join` addresses, as of the last round of probes.
pub(super) struct ListedNodes {
    addresses: Vec<String>,
    ids: BTreeSet<NodeId>,
    proposals_agreed_to: BTreeSet<ClusterId>,
    /// Includes this node and those that did not respond.
    node_count: usize,
}

impl ListedNodes {
    /// Before the first round, each address is assumed to be a different node.
    pub(super) fn unprobed(join: &[String]) -> Self {
        Self { node_count: join.len() + 1, ..Self::probed(join, &FormationProbeResults::default()) }
    }

    pub(super) fn probed(join: &[String], seen: &FormationProbeResults) -> Self {
        Self {
            addresses: join.to_vec(),
            ids: seen.nodes.keys().copied().collect(),
            proposals_agreed_to: seen.nodes.values().filter_map(|node| node.cluster.clone()).collect(),
            node_count: seen.nodes.len() + seen.missing.len() + 1,
        }
    }

    /// True if this node may accept the first of `members` as its founder. An unlisted founder is accepted only if the
    /// listed nodes cannot form their own cluster: they are too few, or one of them has already agreed to `cluster`.
    pub(super) fn allows_founder(&self, cluster: &ClusterId, members: &FoundingMembers) -> bool {
        let is_founder_listed =
            members.first().is_some_and(|(id, peer)| self.ids.contains(id) || self.addresses.contains(&peer.addr));
        is_founder_listed || self.node_count < members.len() || self.proposals_agreed_to.contains(cluster)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FormationStep {
    Join { cluster: ClusterId },
    Propose { members: FoundingMembers },
    Wait(String),
}

/// The value of `expect` for a node that was started without `--expect`, and may therefore only join.
const EXPECTED_NODES_JOIN_ONLY: u64 = usize::MAX as u64;

pub(super) fn next_formation_step(me: &ProbeResponse, seen: &FormationProbeResults) -> FormationStep {
    let formed_clusters: BTreeSet<&ClusterId> =
        seen.nodes.values().filter(|node| node.formed).filter_map(|node| node.cluster.as_ref()).collect();
    match Vec::from_iter(formed_clusters)[..] {
        [one, two, ..] => FormationStep::Wait(format!(
            "the addresses in --join belong to two clusters, {one} and {two}: give the addresses of one cluster"
        )),
        [cluster] if me.formed && me.cluster.as_ref() != Some(cluster) => FormationStep::Wait(format!(
            "this node belongs to a different cluster from {cluster}, to which --join leads"
        )),
        [cluster] => FormationStep::Join { cluster: cluster.clone() },
        [] if me.formed => FormationStep::Wait(formation_wait_message("a node of its cluster", seen)),
        [] => propose_cluster_or_wait(me, seen),
    }
}

fn propose_cluster_or_wait(me: &ProbeResponse, seen: &FormationProbeResults) -> FormationStep {
    if let Some(why) = &me.barred {
        return FormationStep::Wait(why.clone());
    }
    if me.expect == EXPECTED_NODES_JOIN_ONLY {
        return FormationStep::Wait(join_only_wait_message(seen));
    }
    if let Some(why) = why_others_cannot_form(me, seen) {
        return FormationStep::Wait(why);
    }

    let mut members: FoundingMembers =
        seen.nodes.values().chain([me]).map(|node| (node.node, node.peer.clone())).collect();
    members.sort_by_key(|(id, _)| *id);
    if let Some(why) = duplicate_name_message(&members) {
        return FormationStep::Wait(why);
    }

    let expect = me.expect as usize;
    let found = members.len();
    if found < expect {
        return FormationStep::Wait(formation_wait_message(&format!("{} of {expect} nodes", expect - found), seen));
    }
    // Without a majority, the other nodes could form a second cluster. Once all respond, all choose the same members.
    let known = found + seen.missing.len();
    let is_expect_a_majority = known < 2 * expect;
    if !is_expect_a_majority && !seen.missing.is_empty() {
        return FormationStep::Wait(formation_wait_message(
            &format!("all {known} nodes, because {expect} of them are not a majority"),
            seen,
        ));
    }
    members.truncate(expect);
    match &members[0] {
        (id, _) if *id == me.node => FormationStep::Propose { members },
        (_, founder) => FormationStep::Wait(format!("waiting for {founder} to form the cluster")),
    }
}

fn join_only_wait_message(seen: &FormationProbeResults) -> String {
    let waiting = formation_wait_message("a cluster to join", seen);
    let has_wrong_port = waiting.contains(NOT_A_PEER_PORT);
    if has_wrong_port {
        return waiting;
    }
    format!(
        "{waiting}. To form a new one, start all nodes with the same --expect N, where N is the number of nodes. \
         With node.take-votes, start one seed node without --join instead"
    )
}

fn duplicate_name_message(members: &FoundingMembers) -> Option<String> {
    let mut names = BTreeMap::new();
    for (_, peer) in members {
        if let Some(namesake) = names.insert(&peer.name, peer) {
            return Some(format!("{namesake} and {peer} have the same name: give each node its own --name"));
        }
    }
    None
}

fn why_others_cannot_form(me: &ProbeResponse, seen: &FormationProbeResults) -> Option<String> {
    let expect = me.expect;
    if let Some(other) = seen.nodes.values().find(|node| node.expect == EXPECTED_NODES_JOIN_ONLY) {
        return Some(format!(
            "{} was started without --expect, this node with --expect {expect}: use the same number on all nodes",
            other.peer
        ));
    }
    if let Some(other) = seen.nodes.values().find(|node| node.expect != expect) {
        return Some(format!(
            "{} was started with --expect {}, this node with --expect {expect}: use the same number on all nodes",
            other.peer, other.expect
        ));
    }
    let (peer, why) = seen.nodes.values().find_map(|node| Some((&node.peer, node.barred.as_ref()?)))?;
    Some(format!("waiting for {peer}: {why}"))
}

fn formation_wait_message(what: &str, seen: &FormationProbeResults) -> String {
    if seen.missing.is_empty() {
        format!("waiting for {what}")
    } else {
        format!("waiting for {what}: {}", seen.missing.join("; "))
    }
}

pub(super) fn waiting_for_founder_message(cluster: &str, founder: NodeId, seen: &FormationProbeResults) -> String {
    match seen.nodes.get(&founder) {
        Some(node) => format!("waiting for {} to form cluster {cluster}; its log says what it waits for", node.peer),
        None => format!(
            "{} (this node has agreed to its cluster {cluster}; if the data of that node is permanently lost, empty \
             this node's data directory, which holds nothing yet)",
            formation_wait_message(&format!("the founder, node {founder:016x}"), seen)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Peer;

    fn unformed(id: NodeId) -> ProbeResponse {
        expecting(3, id)
    }

    fn join_only(id: NodeId) -> ProbeResponse {
        expecting(EXPECTED_NODES_JOIN_ONLY, id)
    }

    fn expecting_one(id: NodeId) -> ProbeResponse {
        expecting(1, id)
    }

    fn expecting(expect: u64, id: NodeId) -> ProbeResponse {
        let peer = Peer { name: format!("n{id}"), addr: format!("127.0.0.1:{id}") };
        ProbeResponse { node: id, peer, cluster: None, formed: false, expect, barred: None, clock_ms: 0 }
    }

    fn formed(id: NodeId, cluster: &str) -> ProbeResponse {
        ProbeResponse { cluster: Some(cluster.to_owned()), formed: true, ..unformed(id) }
    }

    fn step(me: ProbeResponse, others: impl IntoIterator<Item = ProbeResponse>) -> FormationStep {
        step_with_missing(0, me, others)
    }

    /// The step of `me`, if some addresses do not respond to its probes and `others` do.
    fn step_with_missing(
        unresponsive_addresses: usize,
        me: ProbeResponse,
        others: impl IntoIterator<Item = ProbeResponse>,
    ) -> FormationStep {
        let nodes = others.into_iter().map(|node| (node.node, node)).collect();
        let missing = vec!["it does not respond".to_owned(); unresponsive_addresses];
        next_formation_step(&me, &FormationProbeResults { nodes, missing })
    }

    fn proposed(step: FormationStep) -> Vec<NodeId> {
        let FormationStep::Propose { members } = step else { panic!("{step:?}") };
        members.iter().map(|(id, _)| *id).collect()
    }

    fn wait_reason(step: FormationStep) -> String {
        let FormationStep::Wait(text) = step else { panic!("{step:?}") };
        text
    }

    #[test]
    fn the_node_with_the_lowest_id_proposes_the_lowest_ids() {
        assert_eq!(proposed(step(unformed(1), [unformed(4), unformed(2), unformed(3)])), [1, 2, 3]);
        assert!(wait_reason(step(unformed(2), [unformed(1), unformed(3)])).contains("n1"));
        assert_eq!(proposed(step(expecting_one(1), [])), [1]);
    }

    #[test]
    fn nodes_that_are_no_majority_wait_for_all_known_nodes() {
        assert_eq!(proposed(step_with_missing(2, unformed(1), [unformed(2), unformed(3)])), [1, 2, 3]);
        assert!(wait_reason(step_with_missing(3, unformed(1), [unformed(2), unformed(3)])).contains("all 6 nodes"));
        assert!(wait_reason(step_with_missing(1, expecting_one(1), [])).contains("all 2 nodes"));
        assert_eq!(proposed(step(expecting_one(1), [expecting_one(2)])), [1]);
    }

    #[test]
    fn a_missing_expect_flag_is_reported() {
        let why = wait_reason(step_with_missing(1, join_only(1), [join_only(2)]));
        assert!(why.starts_with("waiting for a cluster to join: it does not respond. To form a new one"), "{why}");
        let why = wait_reason(step(unformed(1), [join_only(2), unformed(3)]));
        assert!(why.starts_with("n2@127.0.0.1:2 was started without --expect"), "{why}");
    }

    #[test]
    fn duplicate_names_prevent_forming() {
        let named = |id, name: &str| ProbeResponse {
            peer: Peer { name: name.to_owned(), ..unformed(id).peer },
            ..unformed(id)
        };
        let why = wait_reason(step(named(1, "a"), [named(2, "b"), named(3, "a")]));
        assert_eq!(why, "a@127.0.0.1:1 and a@127.0.0.1:3 have the same name: give each node its own --name");
    }

    #[test]
    fn joining_a_cluster_is_preferred_to_forming_one() {
        let join = FormationStep::Join { cluster: "one".to_owned() };
        assert_eq!(step(unformed(1), [unformed(2), unformed(3), formed(4, "one")]), join);
        assert_eq!(step(formed(1, "one"), [formed(4, "one")]), join);
        assert!(wait_reason(step(unformed(1), [formed(4, "one"), formed(5, "two")])).contains("two clusters"));
        assert!(wait_reason(step(formed(1, "one"), [formed(4, "two")])).contains("a different cluster"));
        assert!(wait_reason(step(formed(1, "one"), [unformed(2), unformed(3)])).contains("a node of its cluster"));
    }

    #[test]
    fn a_node_barred_from_forming_may_still_join_a_cluster() {
        let barred = |id| ProbeResponse { barred: Some("lost".to_owned()), ..unformed(id) };
        assert_eq!(wait_reason(step(barred(1), [unformed(2), unformed(3)])), "lost");
        assert!(wait_reason(step(unformed(1), [barred(2), unformed(3)])).contains("n2@127.0.0.1:2: lost"));
        assert_eq!(step(barred(1), [formed(2, "one")]), FormationStep::Join { cluster: "one".to_owned() });
    }

    #[test]
    fn unlisted_founder_is_allowed_only_if_the_listed_nodes_cannot_do_without_it() {
        // Node 1 proposes this cluster to node 2, whose `--join` leads to `others`.
        let members: FoundingMembers = [1, 2, 3].map(|id| (id, unformed(id).peer)).to_vec();
        let cluster = "one".to_owned();
        let allows = |others: &[ProbeResponse], missing: usize| {
            let nodes = others.iter().map(|node| (node.node, node.clone())).collect();
            let seen = FormationProbeResults { nodes, missing: vec![String::new(); missing] };
            ListedNodes::probed(&[], &seen).allows_founder(&cluster, &members)
        };
        let none_missing = 0;
        let one_missing = 1;
        assert!(!allows(&[unformed(3)], one_missing), "the missing node may still start");
        assert!(allows(&[unformed(3)], none_missing), "two nodes are too few");
        assert!(allows(&[unformed(1)], one_missing), "the founder is listed");
        let agreed = ProbeResponse { cluster: Some(cluster.clone()), ..unformed(3) };
        assert!(allows(&[agreed], one_missing), "a listed node has agreed, as an earlier version does to any founder");

        let before_first_round = |join: [&str; 2]| ListedNodes::unprobed(&join.map(str::to_owned));
        assert!(!before_first_round(["b:1", "c:1"]).allows_founder(&cluster, &members));
        let founder_address = "127.0.0.1:1";
        assert!(before_first_round([founder_address, "c:1"]).allows_founder(&cluster, &members));
    }
}
