//! `moim node`: lists the cluster's nodes and changes its membership.
//!
//! A node started with `--join` joins automatically, and becomes a voter if the cluster has fewer than expected. `add`
//! therefore starts nothing: it prints the command to run and waits for the node. Every other change is one request to
//! the leader. The summary printed after it comes from the node list fetched beforehand, updated locally.

use std::time::Duration;

use clap::{Args, Subcommand};
use http::Method;
use moim_raft::cluster::majority;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::recover_cluster::RecoverClusterCommand;
use crate::{
    admin::status_types::{ListedNode, NodeList},
    cli::{
        CliError,
        admin_client::{
            AdminClient, AdminConnectionArgs, ClusterPoller, NO_LEADER_TABLE_NOTE, NodeStatus, node_action_path,
            node_readiness,
        },
        deploy::{drain::wait_until_drained, upgrade::warn_if_removal_irreversible},
        format_table, print_stdout, print_wrapped,
        terminal::{output::sanitize_for_terminal, progress::Progress},
    },
    config::value,
};

const NODE_LIST_POLL_INTERVAL: Duration = Duration::from_millis(500);
const WAIT_REASON_PRINT_INTERVAL: Duration = Duration::from_secs(10);
const VOTER_ROLE: &str = "voter";

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim node list --admin 127.0.0.1:3101
  moim node add node4 --voter
  moim node replace node2        an empty disk replaces the lost one
  moim node remove node3
  moim node recover --data DIR   after permanently losing the majority")]
pub struct NodeMembershipCommand {
    #[command(subcommand)]
    what: NodeSubcommand,
}

#[derive(Subcommand)]
enum NodeSubcommand {
    /// List voters and learners, and why each learner is not a voter
    List {
        #[command(flatten)]
        admin: AdminConnectionArgs,
        /// Print the node's response as JSON
        #[arg(long)]
        json: bool,
    },
    /// Show how to start a new node, and wait until it has joined
    Add {
        /// The new node's name
        #[arg(value_parser = parse_node_name)]
        name: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
        /// Make it a voter, even beyond the expected number of voters
        #[arg(long)]
        voter: bool,
        /// Seconds to wait for it, not counting the time that it takes to receive a snapshot
        #[arg(long, value_name = "SECONDS", default_value_t = 300)]
        wait: u64,
    },
    /// Promote a learner to voter
    Promote {
        /// The node's name, or its id
        #[arg(value_parser = parse_node_name)]
        name: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Drain a voter, transfer its vote to a learner, and remove it permanently
    Replace {
        /// Node that loses its vote: name or id
        #[arg(value_parser = parse_node_name)]
        old: String,
        /// Node that gets the vote: name or id [default: the new node of the same name]
        #[arg(long, value_name = "NODE", value_parser = parse_node_name)]
        by: Option<String>,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Remove a node permanently
    Remove {
        /// The node's name, or its id
        #[arg(value_parser = parse_node_name)]
        name: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Create a new cluster from the last surviving node's data
    Recover(RecoverClusterCommand),
}

#[derive(Deserialize)]
struct NodeChangeResponse {
    id: String,
    name: String,
}

impl NodeMembershipCommand {
    pub async fn run(self) -> Result<(), CliError> {
        match self.what {
            NodeSubcommand::List { admin, json } => print_node_list(&admin.open_client().await?, json).await,
            NodeSubcommand::Add { name, admin, voter, wait } => {
                add_node(&admin.open_client_for_change().await?, &name, voter, Duration::from_secs(wait)).await
            }
            NodeSubcommand::Promote { name, admin } => {
                promote_node(&admin.open_client_for_change().await?, &name).await
            }
            NodeSubcommand::Replace { old, by, admin } => {
                replace_node(&admin.open_client_for_change().await?, &old, by.as_deref().unwrap_or(&old)).await
            }
            NodeSubcommand::Remove { name, admin } => remove_node(&admin.open_client_for_change().await?, &name).await,
            NodeSubcommand::Recover(recover) => recover.run().await,
        }
    }
}

async fn fetch_node_list(admin: &AdminClient) -> Result<NodeList, CliError> {
    admin.get_json("/v1/nodes").await
}

async fn print_node_list(admin: &AdminClient, json: bool) -> Result<(), CliError> {
    if json {
        let response: Value = admin.get_json("/v1/nodes").await?;
        print_stdout(&format!("{response:#}\n"));
    } else {
        print_wrapped(&render_node_table(&fetch_node_list(admin).await?));
    }
    Ok(())
}

fn render_node_table(nodes: &NodeList) -> String {
    let unknown = || "-".to_owned();
    let row = |node: &ListedNode| {
        [
            node.name.clone(),
            node.role.to_string(),
            if node.leader { "*" } else { "" }.to_owned(),
            node.up.map_or_else(unknown, |up| if up { "yes" } else { "no" }.to_owned()),
            node.lag.map_or_else(unknown, |lag| lag.to_string()),
            node.peer.clone(),
            node.id.clone(),
        ]
    };
    let rows: Vec<_> = nodes.nodes.iter().map(row).collect();
    let mut text = format_table(["NAME", "ROLE", "LEADER", "UP", "LAG", "PEER", "ID"], &rows);
    for (node, note) in nodes.nodes.iter().filter_map(|node| Some((node, node.note.as_ref()?))) {
        text += &format!("{} ({}): {note}\n", node.name, node.role);
    }
    let footer = match nodes.voters {
        0 => "this node has not joined a cluster yet; \"moim status\" shows what it is waiting for\n".to_owned(),
        // Without a quorum, it would be misleading to say how many voters may fail.
        _ if !nodes.nodes.iter().any(|node| node.leader) => NO_LEADER_TABLE_NOTE.to_owned(),
        _ => format!("{}\n", voter_summary(nodes)),
    };
    text + &footer
}

/// Summarizes how many voters there are and how many may fail now. A voter that is down or draining counts as failed.
fn voter_summary(nodes: &NodeList) -> String {
    let has_failed = |node: &&ListedNode| node.role == VOTER_ROLE && (node.up == Some(false) || node.draining);
    let failed: Vec<&str> = nodes.nodes.iter().filter(has_failed).map(|node| node.name.as_str()).collect();
    let (without_failed, remaining) = if failed.is_empty() {
        (String::new(), "them")
    } else {
        (format!("without {}, ", failed.join(" and ")), "the others")
    };
    let may_fail = match nodes.voters.saturating_sub(majority(nodes.voters) + failed.len()) {
        0 => format!("{without_failed}none of {remaining} may fail"),
        count => format!("{without_failed}can tolerate losing {count} of {remaining}"),
    };
    let voters = if nodes.voters == 1 { "1 voter".to_owned() } else { format!("{} voters", nodes.voters) };
    match nodes.expected.filter(|expected| *expected != nodes.voters as u64) {
        Some(expected) => format!("{voters}, {expected} were expected; {may_fail}"),
        None => format!("{voters}; {may_fail}"),
    }
}

/// `known_ids` were listed before the command started. A known node of that name is usually a dead node that is being
/// replaced, but the new node may also be listed just before it comes up. A known node therefore counts once it is up.
fn find_added_node<'a>(nodes: &'a NodeList, name: &str, known_ids: &[String]) -> Option<&'a ListedNode> {
    nodes.nodes.iter().find(|node| node.name == name && (node.up == Some(true) || !known_ids.contains(&node.id)))
}

/// Asking for a new list would not do: the responding node may be the removed node, and not know of its removal.
fn drop_node_from_list(mut nodes: NodeList, id: &str) -> NodeList {
    nodes.nodes.retain(|node| node.id != id);
    nodes.voters = nodes.nodes.iter().filter(|node| node.role == VOTER_ROLE).count();
    nodes
}

fn mark_node_as_voter(mut nodes: NodeList, id: &str) -> NodeList {
    nodes.nodes.iter_mut().filter(|node| node.id == id).for_each(|node| node.role = VOTER_ROLE.into());
    nodes.voters = nodes.nodes.iter().filter(|node| node.role == VOTER_ROLE).count();
    nodes
}

async fn add_node(admin: &AdminClient, name: &str, must_vote: bool, wait: Duration) -> Result<(), CliError> {
    let before = fetch_node_list(admin).await?;
    let known_ids: Vec<String> = before.nodes.iter().map(|node| node.id.clone()).collect();
    if before.nodes.iter().any(|node| node.name == name && node.up == Some(true)) {
        return Err(CliError::Usage(format!(
            "a node named {name} is already running; \"moim node promote {name}\" makes a learner a voter"
        )));
    }
    let peer_addresses: Vec<&str> = before.nodes.iter().map(|node| node.peer.as_str()).collect();
    print_wrapped(&format!(
        "Start it on its machine, with an empty data directory and the cluster's secret:\n\n  moim serve --name {name} \
         --join {} --peer ADDR --cluster-secret-file FILE --auth …\n\nWaiting up to {} s for it.\n",
        peer_addresses.join(","),
        wait.as_secs()
    ));

    wait_for_added_node(admin, name, &known_ids, must_vote, wait).await
}

/// Polls until the node has joined. With `must_vote`, also requests its promotion until it is a voter.
async fn wait_for_added_node(
    admin: &AdminClient,
    name: &str,
    known_ids: &[String],
    must_vote: bool,
    wait: Duration,
) -> Result<(), CliError> {
    let mut deadline = Instant::now() + wait;
    let mut progress = Progress::delayed();
    let mut has_joined = false;
    let mut reported_at = Instant::now();
    let mut wait_reason = format!("{name} has not joined; its log says what it is waiting for");
    loop {
        let nodes = fetch_node_list(admin).await?;
        if let Some(node) = find_added_node(&nodes, name, known_ids) {
            if !has_joined {
                print_wrapped(&format!("{name} has joined (id {}).\n", node.id));
            }
            has_joined = true;
            if node.role == VOTER_ROLE {
                print_wrapped(&format!("{name} votes: {}.\n", voter_summary(&nodes)));
                return Ok(());
            }
            if !must_vote {
                let note = node.note.clone().unwrap_or_default();
                print_wrapped(&format!("It serves clients as a learner: {note}\n"));
                return Ok(());
            }
            match request_promotion(admin, json!({ "id": node.id })).await {
                Ok(_) => continue,
                // Usually the node is still catching up.
                Err(CliError::Unsafe(refusal)) => wait_reason = refusal,
                Err(e) => return Err(e),
            }
            let cluster = admin.cluster_status().await?;
            if let Some(status) = cluster.node_by_id(&node.id)
                && let Some(snapshot) = status.snapshot
                && let Err(why) = node_readiness(status)
            {
                wait_reason = format!("{name} is not ready: {}", sanitize_for_terminal(why));
                if snapshot.percent.is_some() {
                    progress.show(|| wait_reason.clone());
                    reported_at = Instant::now();
                    deadline = reported_at + wait;
                }
            }
        }
        if Instant::now() >= deadline {
            return Err(CliError::failed(format!("{wait_reason}. \"moim node list\" shows its state")));
        }
        if reported_at.elapsed() >= WAIT_REASON_PRINT_INTERVAL {
            reported_at = Instant::now();
            let seconds_left = (deadline - reported_at).as_secs();
            print_wrapped(&format!("Still waiting, for up to {seconds_left} s: {wait_reason}.\n"));
        }
        sleep(NODE_LIST_POLL_INTERVAL).await;
    }
}

async fn promote_node(admin: &AdminClient, name: &str) -> Result<(), CliError> {
    let before = fetch_node_list(admin).await?;
    let changed = request_promotion(admin, json!({ "name": name })).await?;
    let after = mark_node_as_voter(before, &changed.id);
    print_wrapped(&format!("{} votes: {}.\n", changed.name, voter_summary(&after)));
    Ok(())
}

async fn replace_node(admin: &AdminClient, old: &str, by: &str) -> Result<(), CliError> {
    let before = fetch_node_list(admin).await?;
    let promotion = request_promotion(admin, json!({ "name": by, "replace": old }));
    let promoted = drain_then_remove(admin, find_voter_to_drain(&before, old, by), promotion).await?;
    // The two nodes may have the same name.
    let is_old = |node: &&ListedNode| node.id != promoted.id && has_name_or_id(node, old);
    let old_id = before.nodes.iter().find(is_old).map(|node| node.id.clone()).unwrap_or_default();
    let after = mark_node_as_voter(drop_node_from_list(before, &old_id), &promoted.id);
    print_wrapped(&format!(
        "{} (id {}) is now a voter in place of {old}, which was removed for good: {}.\n",
        promoted.name,
        promoted.id,
        voter_summary(&after)
    ));
    Ok(())
}

fn has_name_or_id(node: &ListedNode, name_or_id: &str) -> bool {
    node.id == name_or_id || node.name == name_or_id
}

/// Returns `None` if `by` is not a running learner, since the leader will then refuse the replacement anyway.
fn find_voter_to_drain<'a>(nodes: &'a NodeList, old: &str, by: &str) -> Option<&'a ListedNode> {
    let has_learner =
        nodes.nodes.iter().any(|node| has_name_or_id(node, by) && node.role != VOTER_ROLE && node.up != Some(false));
    if !has_learner {
        return None;
    }
    nodes.nodes.iter().find(|node| has_name_or_id(node, old) && node.role == VOTER_ROLE)
}

async fn request_promotion(admin: &AdminClient, body: Value) -> Result<NodeChangeResponse, CliError> {
    admin.send_change_request(Method::POST, "/v1/nodes", Some(&body)).await
}

async fn remove_node(admin: &AdminClient, name: &str) -> Result<(), CliError> {
    let before = fetch_node_list(admin).await?;
    let path = format!("/v1/nodes/{name}");
    let removal = admin.send_change_request(Method::DELETE, &path, None);
    let mut matches = before.nodes.iter().filter(|node| has_name_or_id(node, name));
    // The leader refuses a shared name, so neither node is drained.
    let node = matches.next().filter(|_| matches.next().is_none());
    let removed = drain_then_remove(admin, node, removal).await?;
    print_wrapped(&format!(
        "{} (id {}) was removed for good: {}.\nIf its process is still running, it will exit. With an empty data \
         directory the machine can come back as a new node.\n",
        removed.name,
        removed.id,
        voter_summary(&drop_node_from_list(before, &removed.id))
    ));
    Ok(())
}

/// Drains `node` and only then awaits `removal`, which sends the request. Warns first if the removal would rule out a
/// rollback. If there is no node to drain, the request is still sent, and the leader decides.
async fn drain_then_remove(
    admin: &AdminClient,
    node: Option<&ListedNode>,
    removal: impl Future<Output = Result<NodeChangeResponse, CliError>>,
) -> Result<NodeChangeResponse, CliError> {
    let Some(ListedNode { id, .. }) = node else { return removal.await };
    let mut poller = ClusterPoller::open(admin.clone()).await?;
    // The rollback warning needs each node's supported format level, which an older version may not report.
    poller.prefer_newer_version().await;
    let Some(node) = poller.latest().node_by_id(id).cloned() else { return removal.await };
    warn_if_removal_irreversible(poller.latest(), id).await;
    let is_drain_started = drain_node_and_wait(admin, &mut poller, &node).await;
    let response = removal.await;
    if response.is_err() && is_drain_started {
        // The node stays, so let it accept clients again. If this fails too, `moim status` shows it as drained.
        _ = admin.post(&node_action_path(poller.latest(), &node, "undrain")).await;
    }
    response
}

/// Moves a node's clients to the other nodes, and returns whether a drain was started. A failure is only reported,
/// because the node is removed anyway and its clients recover.
async fn drain_node_and_wait(admin: &AdminClient, poller: &mut ClusterPoller, node: &NodeStatus) -> bool {
    let name = &node.name;
    let Some(clients @ 1..) = node.sockets else { return false };
    if let Err(why) = admin.post(&node_action_path(poller.latest(), node, "drain")).await {
        print_wrapped(&format!("The {clients} clients of {name} could not be moved first: {why}\n"));
        return false;
    }
    print_wrapped(&format!("Moving {clients} clients of {name} to the others.\n"));
    if let Err(why) = wait_until_drained(poller, node, None).await {
        print_wrapped(&format!("Its remaining clients could not be moved first: {why}\n"));
    }
    true
}

/// Parses a node name argument. An empty name is rejected, although in the settings it selects the default.
pub fn parse_node_name(text: &str) -> Result<String, String> {
    match text {
        "" => Err("a node name cannot be empty".to_owned()),
        _ => value::name::parse(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_had_just_joined_counts_as_added_when_it_is_up() {
        let is_added = |up: Option<bool>, known_ids: &[String]| {
            let node =
                json!({ "id": "44", "name": "node4", "peer": "d:1", "role": "learner", "leader": false, "up": up });
            let nodes: NodeList = serde_json::from_value(json!({ "voters": 3, "nodes": [node] })).expect("a response");
            find_added_node(&nodes, "node4", known_ids).is_some()
        };
        let known_ids = ["44".to_owned()];
        assert!(!is_added(Some(false), &known_ids));
        assert!(!is_added(None, &known_ids));
        assert!(is_added(Some(true), &known_ids));
        assert!(is_added(Some(false), &[]), "a new node has joined, even if it is not up yet");
    }

    fn list_with_a_dead_voter_and_its_replacement() -> NodeList {
        serde_json::from_value(json!({
            "applied": 7, "consistency": "local", "expected": 3, "voters": 3,
            "nodes": [
                { "id": "11", "name": "a", "peer": "a:1", "role": "voter", "leader": true, "up": true, "lag": 0, "note": null },
                { "id": "22", "name": "b", "peer": "b:1", "role": "voter", "leader": false, "up": false, "lag": 12, "note": null },
                { "id": "33", "name": "b", "peer": "b:1", "role": "learner", "leader": false, "up": null, "lag": null,
                  "note": "it waits" },
            ],
        }))
        .expect("a response")
    }

    #[test]
    fn node_list_shows_voters_and_what_a_learner_waits_for() {
        let expected = "\
NAME  ROLE     LEADER  UP   LAG  PEER  ID
a     voter    *       yes  0    a:1   11
b     voter            no   12   b:1   22
b     learner          -    -    b:1   33
b (learner): it waits
3 voters; without b, none of the others may fail
";
        assert_eq!(render_node_table(&list_with_a_dead_voter_and_its_replacement()), expected);
    }

    #[test]
    fn voters_are_recounted_after_a_removal_and_a_promotion() {
        let after_removal = drop_node_from_list(list_with_a_dead_voter_and_its_replacement(), "22");
        assert_eq!(voter_summary(&after_removal), "1 voter, 3 were expected; none of them may fail");
        let after_promotion = mark_node_as_voter(after_removal, "33");
        assert_eq!(voter_summary(&after_promotion), "2 voters, 3 were expected; none of them may fail");
    }

    #[test]
    fn node_list_without_a_leader_omits_the_voter_summary() {
        let mut nodes = list_with_a_dead_voter_and_its_replacement();
        nodes.nodes.iter_mut().for_each(|node| node.leader = false);
        let text = render_node_table(&nodes);
        assert!(text.contains("\nthere is no leader with a quorum now: ") && !text.contains("3 voters"), "{text}");
    }

    #[test]
    fn node_list_without_voters_says_that_the_node_has_not_joined() {
        let text = render_node_table(&NodeList { expected: None, voters: 0, nodes: Vec::new() });
        assert!(text.contains("\nthis node has not joined a cluster yet") && !text.contains("leader"), "{text}");
    }

    #[test]
    fn voter_summary_says_how_many_voters_may_fail() {
        let summary = |voters, expected| voter_summary(&NodeList { expected, voters, nodes: Vec::new() });
        assert_eq!(summary(2, Some(3)), "2 voters, 3 were expected; none of them may fail");
        assert_eq!(summary(5, None), "5 voters; can tolerate losing 2 of them");
        assert_eq!(summary(1, Some(1)), "1 voter; none of them may fail");
    }
}
