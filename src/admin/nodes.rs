//! Management of the cluster's nodes: list, promote, replace and remove them.
//!
//! Requests identify a node by its name, or by its id if two nodes have the same name, as after a lost disk. Any node
//! accepts them. The leader decides and makes the change; if it refuses, the response has status 409 and the reason.

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use http::StatusCode;
use moim_raft::{
    Change, Error, Member, NodeId,
    limits::{READY_WITHIN, UP_WITHIN},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    answer::{AdminFailure, Answer, NameInPath, ReadRequest},
    change::{Body, Done, RequestBody, refused},
    description::{ListedNode, NodeList},
};
use crate::{node::Node, observe::health};

const LOOK: Duration = Duration::from_millis(50);

/// `GET /v1/nodes`
pub async fn list(read: ReadRequest) -> Answer<NodeList> {
    let (rows, voters) = rows(&read.node).await;
    read.state(|state| state.expected_voters()).map(|expected| NodeList { expected, voters, nodes: rows })
}

#[derive(Serialize, JsonSchema)]
pub struct OneNode {
    #[serde(flatten)]
    row: ListedNode,
}

/// `GET /v1/nodes/{name}`: one node of the list, by its name or id.
pub async fn one(NameInPath(name): NameInPath, read: ReadRequest) -> Result<Answer<OneNode>, AdminFailure> {
    let (mut rows, _) = rows(&read.node).await;
    rows.retain(|row| row.name == name || row.id == name);
    match (rows.pop(), rows.is_empty()) {
        (Some(row), true) => Ok(read.state(|_| OneNode { row })),
        (Some(_), false) => {
            Err(ambiguous(format!("more than one node has the name {name:?}; use its id: GET /v1/nodes")))
        }
        (None, _) => Err(unknown(&name)),
    }
}

/// All members by name, and the number of voters among them.
async fn rows(node: &Node) -> (Vec<ListedNode>, usize) {
    let (members, leader) = members(node).await;
    let led = leader.is_some();
    let draining = node.store.read(|state| state.drain()).map(|held| held.node);
    let row = |member: Member| ListedNode {
        id: member.node.to_string(),
        leader: leader == Some(member.node),
        role: role(&member).into(),
        draining: draining == Some(member.node),
        up: led.then_some(is_up(&member)),
        silent_ms: led.then_some(member.silent_ms),
        name: member.peer.name,
        peer: member.peer.addr,
        lag: member.lag,
        note: member.note,
    };
    let voters = members.iter().filter(|member| member.voter).count();
    let mut nodes: Vec<ListedNode> = members.into_iter().map(row).collect();
    nodes.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    (nodes, voters)
}

fn role(member: &Member) -> &'static str {
    if member.voter { "voter" } else { "learner" }
}

fn is_up(member: &Member) -> bool {
    u128::from(member.silent_ms) < UP_WITHIN.as_millis()
}

/// Returns the members as the leader sees them, and the leader's id. Returns them as this node knows them if no leader
/// has a quorum.
async fn members(node: &Node) -> (Vec<Member>, Option<NodeId>) {
    let asked = node.store.members().await;
    let status = node.store.status();
    if let (Ok(members), Some(leader)) = (asked, health::leader(&status)) {
        return (members, Some(leader));
    }
    let known = status.peers.into_iter().map(|(id, peer)| {
        let voter = status.voters.contains(&id);
        Member { node: id, peer, voter, lag: None, silent_ms: 0, note: None }
    });
    (known.collect(), None)
}

/// Returns the members as the leader sees them, for a request that changes them. Waits for an election if there is no
/// leader. That wait and the change together stay below the CLI's timeout.
async fn led(node: &Node) -> Result<Vec<Member>, AdminFailure> {
    let until = Instant::now() + READY_WITHIN;
    loop {
        match members(node).await {
            (members, Some(_)) => return Ok(members),
            _ if Instant::now() >= until => return Err(AdminFailure::no_leader()),
            _ => sleep(LOOK).await,
        }
    }
}

/// Request to promote a node to voter. The node replaces the voter `replace`, if that is given.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    name: Option<String>,
    id: Option<String>,
    #[serde(default = "voter")]
    role: String,
    replace: Option<String>,
}

impl RequestBody for Wanted {
    const EXAMPLE: &'static str = r#"{ "name": "node4", "role": "voter", "replace": "node3" }"#;
}

fn voter() -> String {
    "voter".to_owned()
}

/// The node that a request has changed.
#[derive(Serialize, JsonSchema)]
pub struct Changed {
    id: String,
    name: String,
    /// Role of the node from now on. Left out if it was removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<&'static str>,
}

impl Changed {
    fn of(member: &Member, role: Option<&'static str>) -> Self {
        Self { id: member.node.to_string(), name: member.peer.name.clone(), role }
    }
}

/// `POST /v1/nodes`, with `{ name | id, role?: "voter", replace?: name or id }`: promotes a node to voter. Nodes join
/// by themselves, as learners.
pub async fn post(State(node): State<Arc<Node>>, Body(wanted): Body<Wanted>) -> Result<Done<Changed>, AdminFailure> {
    let new = match (&wanted.name, &wanted.id) {
        (Some(one), None) | (None, Some(one)) => one,
        _ => return Err(AdminFailure::bad_request("give either the name or the id")),
    };
    if wanted.role != "voter" {
        return Err(AdminFailure::bad_request(
            "role is \"voter\": a node is a learner when it joins, and a voter that is to learn is removed and joins again",
        ));
    }
    let members = led(&node).await?;
    let learner = match &wanted.replace {
        Some(old) if old == new => newcomer(&members, new)?,
        _ => find(&members, new, |member| !member.voter)?,
    };
    let change = match &wanted.replace {
        // The new node may have the same name, so it is left out of the search for the old one.
        Some(old) => {
            let others: Vec<Member> = members.iter().filter(|member| member.node != learner.node).cloned().collect();
            Change::Replace { old: find(&others, old, |member| member.voter)?.node, new: learner.node }
        }
        None => Change::Promote { node: learner.node },
    };
    carry_out(&node, &change).await?;
    Ok(Done::new(Changed::of(learner, Some("voter"))).detail(format!("{wanted:?}")))
}

/// `DELETE /v1/nodes/{name}`: removes a node permanently. Its id is never used again.
pub async fn remove(
    State(node): State<Arc<Node>>,
    NameInPath(name): NameInPath,
) -> Result<Done<Changed>, AdminFailure> {
    let members = led(&node).await?;
    let gone = find(&members, &name, |_| true)?;
    carry_out(&node, &Change::Remove { node: gone.node }).await?;
    Ok(Done::new(Changed::of(gone, None)))
}

async fn carry_out(node: &Node, change: &Change) -> Result<(), AdminFailure> {
    node.store.change(change).await.map_err(|e| match e {
        Error::Refused(why) => refused(why),
        e => AdminFailure::unavailable(format!("{}; GET /v1/nodes shows how far it came", e.why())),
    })
}

/// Finds the learner that has the same name as the node that it replaces. An earlier one with that name may be dead.
fn newcomer<'a>(members: &'a [Member], name: &str) -> Result<&'a Member, AdminFailure> {
    let mut alive = members.iter().filter(|member| member.peer.name == name && !member.voter && is_up(member));
    if let (Some(only), None) = (alive.next(), alive.next()) {
        return Ok(only);
    }
    match find(members, name, |member| !member.voter) {
        Ok(found) if !found.voter => Ok(found),
        Err(e) if e.status == StatusCode::CONFLICT => Err(e),
        _ => Err(refused(format!(
            "there is no new node {name:?} that could replace it: stop the old one, start a node with --name {name}, \
             --join and an empty data folder, and repeat the command when it has joined"
        ))),
    }
}

/// Finds a member by its id or name. If several have the name, exactly one of them must be `likely`.
fn find<'a>(members: &'a [Member], text: &str, likely: impl Fn(&Member) -> bool) -> Result<&'a Member, AdminFailure> {
    let id: Option<NodeId> = text.parse().ok();
    if let Some(member) = members.iter().find(|member| Some(member.node) == id) {
        return Ok(member);
    }
    let named: Vec<&Member> = members.iter().filter(|member| member.peer.name == text).collect();
    let probable: Vec<&Member> = named.iter().copied().filter(|member| likely(member)).collect();
    match (named.as_slice(), probable.as_slice()) {
        ([], _) => Err(unknown(text)),
        ([one], _) | (_, [one]) => Ok(one),
        _ => {
            let of = |member: &&Member| {
                format!("{} ({}, {})", member.node, role(member), if is_up(member) { "up" } else { "down" })
            };
            let all: Vec<String> = named.iter().map(of).collect();
            let why = format!("more than one node has the name {text:?}; give the id: {}", all.join(", "));
            Err(ambiguous(why))
        }
    }
}

fn unknown(name: &str) -> AdminFailure {
    let hint = "a new one joins by itself when it is started with --join";
    AdminFailure::not_found(format!("there is no node {name:?} in this cluster; {hint}"))
}

fn ambiguous(why: String) -> AdminFailure {
    AdminFailure::new(StatusCode::CONFLICT, "ambiguous", why)
}

#[cfg(test)]
mod tests {
    use moim_raft::raft::Peer;

    use super::*;

    fn member(node: NodeId, name: &str, voter: bool) -> Member {
        let peer = Peer { name: name.to_owned(), addr: String::new() };
        Member { node, peer, voter, lag: None, silent_ms: 0, note: None }
    }

    #[test]
    fn a_name_that_two_have_is_the_likely_one_or_none() {
        let members = [member(1, "a", true), member(2, "b", true), member(3, "b", false)];
        let found =
            |text: &str, voter: bool| find(&members, text, |member| member.voter == voter).map(|found| found.node);
        assert_eq!(found("a", false).unwrap(), 1, "it is the only one of its name");
        assert_eq!((found("b", true).unwrap(), found("b", false).unwrap()), (2, 3));
        assert_eq!(found("3", true).unwrap(), 3);
        assert_eq!(found("c", true).unwrap_err().status, StatusCode::NOT_FOUND);
        assert_eq!(newcomer(&members, "b").unwrap().node, 3);
        let none = newcomer(&members, "a").unwrap_err();
        assert!(none.status == StatusCode::CONFLICT && none.message.contains("empty data folder"), "{none:?}");
        let dead = Member { silent_ms: 60_000, ..member(4, "b", false) };
        let again = [&members[..], &[dead]].concat();
        assert_eq!(newcomer(&again, "b").unwrap().node, 3, "the other new one is down");
        let both = find(&members, "b", |_| true).unwrap_err();
        assert!(
            both.status == StatusCode::CONFLICT && both.message.contains("2 (voter, up), 3 (learner, up)"),
            "{both:?}"
        );
    }
}
