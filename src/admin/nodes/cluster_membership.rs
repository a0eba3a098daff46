//! Routes that list, promote, replace and remove the cluster's nodes.
//!
//! Requests identify a node by name, or by id if two nodes share a name (e.g. after a lost disk). Any node accepts
//! them, but the leader decides and makes the change. If it refuses, the response is a 409 with the reason.

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use http::StatusCode;
use moim_raft::{
    Error, Member, MembershipChange, NodeId, Store,
    cluster::limits::{NODE_UP_TIMEOUT, READY_WITHOUT_LEADER_TIMEOUT},
    internal,
    raft::Peer,
    state,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    admin::{
        common::{
            mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, change_refused_error, quote_name},
            request_response::{AdminFailure, AdminReadRequest, AdminReadResponse, PathNameExtractor},
        },
        monitoring::status_types::{ListedNode, NodeList},
    },
    node::Node,
    observe::health,
};

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `GET /v1/nodes`
pub async fn list_nodes(read: AdminReadRequest) -> AdminReadResponse<NodeList> {
    let NodeRows { rows, voters } = list_node_rows(&read.node).await;
    read.read_state(|state| state.expected_voters()).map(|expected| NodeList { expected, voters, nodes: rows })
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OneNode")]
pub struct NodeDetails {
    #[serde(flatten)]
    row: ListedNode,
}

/// `GET /v1/nodes/{name}`: returns one node, by name or id.
pub async fn get_node(
    PathNameExtractor(name): PathNameExtractor,
    read: AdminReadRequest,
) -> Result<AdminReadResponse<NodeDetails>, AdminFailure> {
    let mut rows = list_node_rows(&read.node).await.rows;
    rows.retain(|row| row.name == name || row.id == name);
    if rows.len() > 1 {
        return Err(ambiguous_node_name_error(format!(
            "more than one node has the name {name:?}; use its id: GET /v1/nodes"
        )));
    }
    let row = rows.pop().ok_or_else(|| unknown_node_error(&name))?;
    Ok(read.response_at_current_index(NodeDetails { row }))
}

struct NodeRows {
    rows: Vec<ListedNode>,
    voters: usize,
}

async fn list_node_rows(node: &Node) -> NodeRows {
    let MemberView { members, leader } = member_view(node).await;
    let has_leader = leader.is_some();
    let draining = node.store.read(|state| state.drain_token()).map(|held| held.node);
    let row = |member: Member| ListedNode {
        id: member.node.to_string(),
        leader: leader == Some(member.node),
        role: member_role_name(&member).into(),
        draining: draining == Some(member.node),
        up: has_leader.then_some(is_member_up(&member)),
        silent_ms: has_leader.then_some(member.silent_ms),
        name: member.peer.name,
        peer: member.peer.addr,
        lag: member.lag,
        note: member.note,
    };
    let voters = members.iter().filter(|member| member.voter).count();
    let mut rows: Vec<ListedNode> = members.into_iter().map(row).collect();
    rows.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    NodeRows { rows, voters }
}

fn member_role_name(member: &Member) -> &'static str {
    if member.voter { "voter" } else { "learner" }
}

fn is_member_up(member: &Member) -> bool {
    u128::from(member.silent_ms) < NODE_UP_TIMEOUT.as_millis()
}

struct MemberView {
    members: Vec<Member>,
    /// `None` if no leader has a quorum. `members` is then this node's own list.
    leader: Option<NodeId>,
}

async fn member_view(node: &Node) -> MemberView {
    let from_leader = node.store.members().await;
    let status = node.store.status();
    if let (Ok(members), Some(leader)) = (from_leader, health::recently_seen_leader(&status)) {
        return MemberView { members, leader: Some(leader) };
    }
    MemberView { members: members_as_probed(&node.store), leader: None }
}

/// The members as this node sees them. One that fails its probes counts as silent.
fn members_as_probed(store: &Store) -> Vec<Member> {
    let status = store.status();
    let member = |(id, peer)| {
        let silent_ms = if id == status.node || store.responds(id) { 0 } else { u64::MAX };
        Member { node: id, peer, voter: status.voters.contains(&id), lag: None, silent_ms, note: None }
    };
    status.peers.into_iter().map(member).collect()
}

/// Finds the member that an action is for, without asking the leader. A shared name means the one that is up.
pub(super) fn find_action_target(node: &Node, name_or_id: &str) -> Result<NodeId, AdminFailure> {
    Ok(find_cluster_member(&members_as_probed(&node.store), name_or_id, is_member_up)?.node)
}

/// Waits for an election if necessary. The wait leaves time for a membership change within the CLI's timeout.
async fn fetch_members_from_leader(node: &Node) -> Result<Vec<Member>, AdminFailure> {
    let deadline = Instant::now() + READY_WITHOUT_LEADER_TIMEOUT;
    loop {
        let view = member_view(node).await;
        if view.leader.is_some() {
            return Ok(view.members);
        }
        if Instant::now() >= deadline {
            return Err(AdminFailure::no_leader());
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
}

/// Promotes a node to voter, optionally in place of the voter `replace`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Wanted", extend("oneOf" = [{ "required": ["name"] }, { "required": ["id"] }]))]
pub struct PromoteRequest {
    /// The learner to promote. Give either its `name` or its `id`.
    name: Option<String>,
    id: Option<String>,
    #[serde(default = "default_role")]
    #[schemars(extend("enum" = ["voter"]))]
    role: String,
    /// The voter whose vote the learner takes over.
    replace: Option<String>,
}

impl BodyWithExample for PromoteRequest {
    const EXAMPLE: &'static str = r#"{ "name": "node4", "role": "voter", "replace": "node3" }"#;
}

fn default_role() -> String {
    "voter".to_owned()
}

/// The node that the request changed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Changed")]
pub struct NodeChangeResponse {
    id: String,
    name: String,
    /// The node's new role. Omitted if it was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'static str>,
}

impl NodeChangeResponse {
    fn of(member: &Member, role: Option<&'static str>) -> Self {
        Self { id: member.node.to_string(), name: member.peer.name.clone(), role }
    }
}

/// `POST /v1/nodes`: promotes a learner to voter. Nodes join automatically, as learners.
pub async fn promote_node(
    State(node): State<Arc<Node>>,
    JsonBody(request): JsonBody<PromoteRequest>,
) -> Result<MutationResponse<NodeChangeResponse>, AdminFailure> {
    let new = match (&request.name, &request.id) {
        (Some(name_or_id), None) | (None, Some(name_or_id)) => name_or_id,
        _ => return Err(AdminFailure::bad_request("give either the name or the id")),
    };
    if request.role != "voter" {
        return Err(AdminFailure::bad_request(
            "role must be \"voter\": nodes join as learners; to demote a voter, remove it and let it join again",
        ));
    }
    let members = fetch_members_from_leader(&node).await?;
    let (learner, change) = plan_promotion(&members, new, request.replace.as_deref())?;
    change_cluster_membership(&node, &change).await?;
    let detail = match &request.replace {
        Some(old) => format!("new voter: {}; replaces: {}", quote_name(new), quote_name(old)),
        None => format!("new voter: {}", quote_name(new)),
    };
    Ok(MutationResponse::new(NodeChangeResponse::of(learner, Some("voter"))).with_audit_detail(detail))
}

/// Finds the learner `new` and the change that promotes it, in place of the voter `old` if given. Each is a name or id.
fn plan_promotion<'a>(
    members: &'a [Member],
    new: &str,
    old: Option<&str>,
) -> Result<(&'a Member, MembershipChange), AdminFailure> {
    let learner = if old == Some(new) {
        find_namesake_learner(members, new)?
    } else {
        find_cluster_member(members, new, |member| !member.voter)?
    };
    let Some(old) = old else { return Ok((learner, MembershipChange::Promote { node: learner.node })) };
    // The learner may share the old voter's name, so exclude it from the search.
    let others: Vec<Member> = members.iter().filter(|member| member.node != learner.node).cloned().collect();
    let voter = find_cluster_member(&others, old, |member| member.voter)?;
    Ok((learner, MembershipChange::Replace { old: voter.node, new: learner.node }))
}

/// `DELETE /v1/nodes/{name}`: removes a node permanently. Its id is never used again.
pub async fn remove_node(
    State(node): State<Arc<Node>>,
    PathNameExtractor(name): PathNameExtractor,
) -> Result<MutationResponse<NodeChangeResponse>, AdminFailure> {
    let members = fetch_members_from_leader(&node).await?;
    let no_preference = |_: &Member| true;
    let forgotten;
    let member = match find_cluster_member(&members, &name, no_preference) {
        Err(e) if e.status == StatusCode::NOT_FOUND => {
            forgotten = forgotten_members(&node);
            find_cluster_member(&forgotten, &name, no_preference)?
        }
        result => result?,
    };
    change_cluster_membership(&node, &MembershipChange::Remove { node: member.node }).await?;
    Ok(MutationResponse::new(NodeChangeResponse::of(member, None)))
}

/// Lists the learners that the cluster forgot after a long silence. They may return, unless an operator removes them.
fn forgotten_members(node: &Node) -> Vec<Member> {
    let as_member = |forgotten: state::Node| {
        let peer = Peer { name: forgotten.info.name, addr: forgotten.info.peer };
        Member { node: forgotten.id, peer, voter: false, lag: None, silent_ms: u64::MAX, note: None }
    };
    internal::forgotten_nodes(&node.store, usize::MAX).into_iter().map(as_member).collect()
}

async fn change_cluster_membership(node: &Node, change: &MembershipChange) -> Result<(), AdminFailure> {
    node.store.change_members(change).await.map_err(|e| match e {
        Error::Refused(why) => change_refused_error(why),
        e => AdminFailure::service_unavailable(format!("{}; GET /v1/nodes shows how far it got", e.why())),
    })
}

/// Finds the learner that shares its name with the voter it replaces. An earlier learner of that name may be dead, so a
/// live one is preferred.
fn find_namesake_learner<'a>(members: &'a [Member], name: &str) -> Result<&'a Member, AdminFailure> {
    let is_live_learner = |member: &&Member| member.peer.name == name && !member.voter && is_member_up(member);
    let live_learners: Vec<&Member> = members.iter().filter(is_live_learner).collect();
    if let [only] = live_learners[..] {
        return Ok(only);
    }
    match find_cluster_member(members, name, |member| !member.voter) {
        Ok(member) if !member.voter => Ok(member),
        Err(ambiguous) if ambiguous.status == StatusCode::CONFLICT => Err(ambiguous),
        _ => Err(change_refused_error(format!(
            "there is no new node {name:?} that could replace it: stop the old one, start a node with --name {name}, \
             --join and an empty data directory, and repeat the command once it has joined"
        ))),
    }
}

/// Finds a member by id or name. If several share the name, `is_preferred` must select exactly one.
fn find_cluster_member<'a>(
    members: &'a [Member],
    name_or_id: &str,
    is_preferred: impl Fn(&Member) -> bool,
) -> Result<&'a Member, AdminFailure> {
    let id: Option<NodeId> = name_or_id.parse().ok();
    if let Some(member) = members.iter().find(|member| Some(member.node) == id) {
        return Ok(member);
    }
    let same_name: Vec<&Member> = members.iter().filter(|member| member.peer.name == name_or_id).collect();
    let preferred: Vec<&Member> = same_name.iter().copied().filter(|member| is_preferred(member)).collect();
    match (same_name.as_slice(), preferred.as_slice()) {
        ([], _) => Err(unknown_node_error(name_or_id)),
        ([one], _) | (_, [one]) => Ok(one),
        _ => {
            let describe = |member: &&Member| {
                let liveness = if is_member_up(member) { "up" } else { "down" };
                format!("{} ({}, {liveness})", member.node, member_role_name(member))
            };
            let choices: Vec<String> = same_name.iter().map(describe).collect();
            let why = format!("more than one node has the name {name_or_id:?}; give the id: {}", choices.join(", "));
            Err(ambiguous_node_name_error(why))
        }
    }
}

fn unknown_node_error(name: &str) -> AdminFailure {
    let hint = "a new one joins automatically when started with --join";
    AdminFailure::not_found(format!("there is no node {name:?} in this cluster; {hint}"))
}

fn ambiguous_node_name_error(why: String) -> AdminFailure {
    AdminFailure::new(StatusCode::CONFLICT, "ambiguous", why)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: bool = true;
    const LEARNER: bool = false;

    fn test_cluster_member(node: NodeId, name: &str, voter: bool) -> Member {
        let peer = Peer { name: name.to_owned(), addr: String::new() };
        Member { node, peer, voter, lag: None, silent_ms: 0, note: None }
    }

    fn members_with_two_named_b() -> Vec<Member> {
        vec![
            test_cluster_member(1, "a", VOTER),
            test_cluster_member(2, "b", VOTER),
            test_cluster_member(3, "b", LEARNER),
        ]
    }

    fn find_preferring(name_or_id: &str, voter: bool) -> Result<NodeId, AdminFailure> {
        let members = members_with_two_named_b();
        find_cluster_member(&members, name_or_id, |member| member.voter == voter).map(|member| member.node)
    }

    #[test]
    fn unique_name_or_id_resolves_whatever_the_preference() {
        assert_eq!(find_preferring("a", LEARNER).unwrap(), 1);
        assert_eq!(find_preferring("3", VOTER).unwrap(), 3);
    }

    #[test]
    fn unknown_name_is_not_found() {
        assert_eq!(find_preferring("c", VOTER).unwrap_err().status, StatusCode::NOT_FOUND);
    }

    #[test]
    fn shared_name_resolves_to_the_only_preferred_member_or_fails() {
        assert_eq!(find_preferring("b", VOTER).unwrap(), 2);
        assert_eq!(find_preferring("b", LEARNER).unwrap(), 3);
        let ambiguous = find_cluster_member(&members_with_two_named_b(), "b", |_| true).unwrap_err();
        assert_eq!(ambiguous.status, StatusCode::CONFLICT);
        assert!(ambiguous.message.contains("2 (voter, up), 3 (learner, up)"), "{ambiguous:?}");
    }

    #[test]
    fn voter_is_replaced_by_the_live_learner_of_its_name() {
        let mut members = members_with_two_named_b();
        assert_eq!(find_namesake_learner(&members, "b").unwrap().node, 3);
        members.push(Member { silent_ms: 60_000, ..test_cluster_member(4, "b", LEARNER) });
        assert_eq!(find_namesake_learner(&members, "b").unwrap().node, 3, "learner 4 is down");
    }

    #[test]
    fn replacement_without_a_learner_of_that_name_is_refused() {
        let refusal = find_namesake_learner(&members_with_two_named_b(), "a").unwrap_err();
        assert_eq!(refusal.status, StatusCode::CONFLICT);
        assert!(refusal.message.contains("empty data directory"), "{refusal:?}");
    }
}
