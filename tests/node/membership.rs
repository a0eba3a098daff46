//! Tests membership changes through the admin API and the CLI. Any node accepts the request, and the leader decides.

use std::{net::SocketAddr, process::Stdio, time::Duration};

use moim::{config::Config, server::ExitReason};
use serde_json::{Value, json};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

use crate::harness::{
    TEST_WAIT_TIMEOUT, http,
    in_process_node::{self, InProcessNode},
    ports::reserve_addresses,
};

const EXIT_FAILED: Option<i32> = Some(1);
const EXIT_INVALID: Option<i32> = Some(2);
const EXIT_UNSAFE: Option<i32> = Some(3);

const NODE4_INDEX: usize = 3;

#[derive(Debug, PartialEq)]
struct CliOutput {
    code: Option<i32>,
    out: String,
    error: String,
}

struct MembershipTestNode {
    name: String,
    admin: SocketAddr,
    running: InProcessNode,
    _data: tempfile::TempDir,
}

struct MembershipTestCluster {
    nodes: Vec<MembershipTestNode>,
    peers: Vec<String>,
}

impl MembershipTestCluster {
    async fn start() -> Self {
        let addresses = reserve_addresses(9);
        let peers = addresses.iter().step_by(3).map(SocketAddr::to_string).collect();
        let mut cluster = Self { nodes: Vec::new(), peers };
        for (name, addresses) in ["node1", "node2", "node3"].into_iter().zip(addresses.chunks(3)) {
            cluster.add_node(name, addresses, Some(3));
        }
        for i in 0..3 {
            cluster.wait_ready(i).await;
        }
        cluster
    }

    fn add_node(&mut self, name: &str, addresses: &[SocketAddr], expect: Option<usize>) {
        let data = tempfile::tempdir().expect("a directory");
        let [peer, client, admin] = addresses.try_into().expect("three");
        let alone = in_process_node::single_node_config(name, data.path().join("data"), [client, admin, peer]);
        let running = InProcessNode::start(Config { join: self.peers.clone(), expect, ..alone });
        self.nodes.push(MembershipTestNode { name: name.to_owned(), admin, running, _data: data });
    }

    async fn wait_ready(&self, node: usize) {
        http::wait_for_node_ready(self.nodes[node].admin).await;
    }

    async fn admin_request(&self, node: usize, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
        http::try_http_request(self.nodes[node].admin, method, path, http::LOCALHOST_HOST_HEADER, body).await
    }

    async fn admin_request_json(&self, node: usize, method: &str, path: &str, body: Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, response) = self.admin_request(node, method, path, &body).await.expect("a response");
        (status, serde_json::from_str(&response).unwrap_or_else(|_| panic!("{path} is not JSON: {response}")))
    }

    async fn list_nodes(&self, node: usize) -> Value {
        let (status, body) = self.admin_request_json(node, "GET", "/v1/nodes", Value::Null).await;
        assert_eq!(status, 200, "{body}");
        body
    }

    async fn wait_for_node_list(&self, node: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let seen = async {
            loop {
                let nodes = self.list_nodes(node).await;
                if holds(&nodes) {
                    return nodes;
                }
                sleep(Duration::from_millis(50)).await;
            }
        };
        match timeout(TEST_WAIT_TIMEOUT, seen).await {
            Ok(nodes) => nodes,
            Err(_) => panic!("{what}: {}", self.list_nodes(node).await),
        }
    }

    async fn leader(&self) -> usize {
        let nodes = self.wait_for_node_list(0, "a leader", |nodes| leader_row(nodes).is_some()).await;
        let leader = leader_row(&nodes).expect("it was there")["name"].clone();
        self.nodes.iter().position(|node| leader == node.name.as_str()).expect("it is one of them")
    }

    async fn run_node_command(&self, node: usize, args: &[&str]) -> CliOutput {
        self.run_cli_command(node, &[&["node"], args].concat()).await
    }

    async fn run_cli_command(&self, node: usize, args: &[&str]) -> CliOutput {
        let mut command = Command::new(env!("CARGO_BIN_EXE_moim"));
        command.args(args).args(["--admin", &self.nodes[node].admin.to_string()]);
        let output = timeout(TEST_WAIT_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
        let output = output.expect("it ends").expect("it runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        CliOutput { code: output.status.code(), out: text(&output.stdout), error: text(&output.stderr) }
    }

    async fn stop(mut self) {
        for node in &mut self.nodes {
            node.running.request_stop();
        }
        for node in self.nodes {
            node.running.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error");
        }
    }
}

fn find_node_row<'a>(nodes: &'a Value, key: &str, value: &Value) -> Option<&'a Value> {
    nodes["nodes"].as_array().expect("rows").iter().find(|row| row[key] == *value)
}

fn leader_row(nodes: &Value) -> Option<&Value> {
    nodes["nodes"].as_array().expect("rows").iter().find(|row| row["leader"] == true)
}

fn node_names_with_role<'a>(nodes: &'a Value, role: &str) -> Vec<&'a str> {
    let rows = nodes["nodes"].as_array().expect("rows").iter().filter(|row| row["role"] == role);
    rows.map(|row| row["name"].as_str().expect("a name")).collect()
}

async fn assert_node4_is_reported_as_learner(cluster: &MembershipTestCluster, api_node: usize, cli_node: usize) {
    let why = "3 were expected; ";
    let nodes = cluster
        .wait_for_node_list(api_node, "the list shows why it is a learner", |nodes| {
            find_node_row(nodes, "name", &json!("node4"))
                .is_some_and(|row| row["note"].as_str().is_some_and(|note| note.contains(why)))
        })
        .await;
    assert_eq!((&nodes["expected"], &nodes["voters"], &nodes["consistency"]), (&json!(3), &json!(3), &json!("local")));
    assert_eq!(node_names_with_role(&nodes, "learner"), ["node4"]);
    assert_eq!(node_names_with_role(&nodes, "voter"), ["node1", "node2", "node3"]);

    let reported = async {
        loop {
            let (status, text) =
                cluster.admin_request(NODE4_INDEX, "GET", "/readyz?verbose", "").await.expect("a response");
            if status == 200 && text.contains("learner: ") && text.contains(why) {
                return text;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let text = timeout(TEST_WAIT_TIMEOUT, reported).await.expect("the node reports the reason itself");
    assert!(text.starts_with("ready\n"), "a learner may have clients: {text}");
    let readiness = cluster.admin_request(NODE4_INDEX, "GET", "/readyz", "").await.expect("a response");
    assert_eq!(readiness, (200, "ready".to_owned()));
    let CliOutput { code, out, .. } = cluster.run_node_command(cli_node, &["list"]).await;
    assert!(
        code == Some(0) && out.contains("node4 (learner): ") && out.contains("3 voters; can tolerate losing 1 of them"),
        "{out}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn fourth_node_joins_as_learner_is_promoted_and_leaders_are_removed() {
    let mut cluster = MembershipTestCluster::start().await;
    let node4_addresses = reserve_addresses(3);
    cluster.add_node("node4", &node4_addresses, None);
    cluster.wait_ready(NODE4_INDEX).await;
    let leader = cluster.leader().await;
    // API requests go to one follower, and CLI commands to the other.
    let api_node = (leader + 1) % 3;
    let cli_node = (leader + 2) % 3;
    assert_node4_is_reported_as_learner(&cluster, api_node, cli_node).await;

    let CliOutput { code, out, error } = cluster.run_node_command(cli_node, &["promote", "node4"]).await;
    assert_eq!(code, Some(0), "{error}");
    assert!(out.contains("node4 votes: 4 voters, 3 were expected; can tolerate losing 1 of them"), "{out}");
    let (status, body) = cluster.admin_request_json(api_node, "POST", "/v1/nodes", json!({ "name": "node4" })).await;
    assert_eq!((status, &body["role"]), (200, &json!("voter")), "a second request succeeds at once");

    // Ask another node to remove the leader, which transfers leadership first.
    let CliOutput { code, out, error } =
        cluster.run_node_command(cli_node, &["remove", &cluster.nodes[leader].name]).await;
    assert_eq!(code, Some(0), "{error}");
    assert!(out.contains("was removed for good: 3 voters; can tolerate losing 1 of them"), "{out}");
    let removed = cluster.nodes.remove(leader);
    let ended = removed.running.exit_result(TEST_WAIT_TIMEOUT).await;
    assert_eq!(ended.expect("no error"), ExitReason::Removed);
    let (status, body) =
        cluster.admin_request_json(1, "DELETE", &format!("/v1/nodes/{}", removed.name), Value::Null).await;
    assert_eq!((status, &body["error"]["code"]), (404, &json!("not_found")), "a node cannot be removed twice");
    let nodes = cluster.list_nodes(0).await;
    assert!(
        node_names_with_role(&nodes, "voter").len() == 3 && node_names_with_role(&nodes, "learner").is_empty(),
        "{nodes}"
    );

    // Ask the new leader to remove itself. The output must count the voters, although that node no longer knows them.
    let leader = cluster.leader().await;
    let CliOutput { code, out, error } =
        cluster.run_node_command(leader, &["remove", &cluster.nodes[leader].name]).await;
    assert_eq!(code, Some(0), "{error}");
    assert!(out.contains("was removed for good: 2 voters, 3 were expected; none of them may fail"), "{out}");
    assert_eq!(
        cluster.nodes.remove(leader).running.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error"),
        ExitReason::Removed
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_membership_requests_are_refused() {
    let cluster = MembershipTestCluster::start().await;
    let leader = cluster.leader().await;
    let follower = (leader + 2) % 3;
    let invalid_requests = [
        ("POST", "/v1/nodes", json!({}), 400, "bad_request"),
        ("POST", "/v1/nodes", json!({ "name": "node1", "id": "1" }), 400, "bad_request"),
        ("POST", "/v1/nodes", json!({ "name": "node1", "role": "learner" }), 400, "bad_request"),
        ("POST", "/v1/nodes", json!({ "name": "node1", "vote": true }), 400, "bad_request"),
        ("POST", "/v1/nodes", json!({ "name": "node9" }), 404, "not_found"),
        ("POST", "/v1/nodes", json!({ "name": "node1", "replace": "node9" }), 404, "not_found"),
        ("POST", "/v1/nodes", json!({ "name": "node1", "replace": "node2" }), 409, "refused"),
        ("POST", "/v1/nodes", json!({ "name": "node2", "replace": "node2" }), 409, "refused"),
        ("DELETE", "/v1/nodes/node9", Value::Null, 404, "not_found"),
        ("POST", "/v1/cluster/leader", json!({ "to": "node1" }), 400, "bad_request"),
        ("POST", "/v1/cluster/leader", json!({ "node": "node9" }), 404, "not_found"),
        ("PUT", "/v1/nodes", Value::Null, 405, "method_not_allowed"),
        // These nodes run inside the test process, which cannot be replaced.
        ("POST", "/v1/nodes/node1/upgrade", Value::Null, 409, "needs_restart"),
        ("POST", "/v1/nodes/node9/upgrade", Value::Null, 404, "not_found"),
    ];
    for (method, path, body, status, code) in invalid_requests {
        let (actual_status, response) = cluster.admin_request_json(follower, method, path, body.clone()).await;
        assert_eq!(
            (actual_status, &response["error"]["code"]),
            (status, &json!(code)),
            "{method} {path} {body}: {response}"
        );
    }
    let CliOutput { code, error, .. } =
        cluster.run_node_command(leader, &["replace", &cluster.nodes[follower].name]).await;
    assert_eq!(code, EXIT_UNSAFE, "{error}");
    assert!(error.contains("no new node") && error.contains("an empty data directory"), "{error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_transfers_leadership_to_a_named_node_and_back() {
    let cluster = MembershipTestCluster::start().await;
    let leader = cluster.leader().await;
    let asked = (leader + 1) % 3;
    let successor = (leader + 2) % 3;
    for (target, observer) in [(successor, asked), (leader, successor)] {
        let name = cluster.nodes[target].name.as_str();
        let (status, body) =
            cluster.admin_request_json(asked, "POST", "/v1/cluster/leader", json!({ "node": name })).await;
        assert_eq!(status, 200, "{body}");
        let target_leads = |nodes: &Value| leader_row(nodes).is_some_and(|row| row["name"] == name);
        cluster.wait_for_node_list(observer, "the target leads", target_leads).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsafe_change_is_refused_with_its_reason_and_exit_code_3() {
    let mut cluster = MembershipTestCluster::start().await;
    let leader = cluster.leader().await;
    let dead = (leader + 1) % 3;
    let alive = (leader + 2) % 3;
    let dead_name = cluster.nodes[dead].name.clone();
    let alive_name = cluster.nodes[alive].name.clone();

    // With one voter down, only that voter may be removed.
    cluster.nodes[dead].running.request_stop();
    cluster
        .wait_for_node_list(alive, "it is shown as down", |nodes| {
            find_node_row(nodes, "name", &json!(dead_name)).is_some_and(|row| row["up"] == json!(false))
        })
        .await;
    let CliOutput { code, error, .. } = cluster.run_node_command(leader, &["remove", &alive_name]).await;
    assert_eq!(code, EXIT_UNSAFE, "{error}");
    assert!(error.contains("1 of 2 voters would be up, and 2 are needed: first bring the others back"), "{error}");
    let CliOutput { code, error, .. } = cluster.run_node_command(leader, &["remove", "node9"]).await;
    assert!(code == EXIT_INVALID && error.contains("no node \"node9\""), "{code:?} {error}");
    let CliOutput { code, out, error } = cluster.run_node_command(leader, &["remove", &dead_name]).await;
    assert_eq!(code, Some(0), "{error}");
    assert!(out.contains("2 voters, 3 were expected; none of them may fail"), "{out}");
    let CliOutput { code, out, .. } = cluster.run_node_command(alive, &["list", "--json"]).await;
    let listed: Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!(code, Some(0));
    assert_eq!(node_names_with_role(&listed, "voter").len(), 2);
    assert_eq!(listed["voters"], 2);

    // A node without a quorum does not report itself as leader, even if it was one.
    cluster.nodes[alive].running.request_stop();
    let cluster_report = async || {
        let (_, report) = cluster.admin_request_json(leader, "GET", "/v1/cluster", Value::Null).await;
        report
    };
    let leaderless = async {
        while !cluster_report().await["leader"].is_null() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, leaderless).await.expect("nobody leads");
    let report = cluster_report().await;
    assert!(leader_row(&report).is_none(), "{report}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_awaiting_cluster_formation_is_listed_by_name() {
    let [peer, client, admin, absent_peer1, absent_peer2]: [SocketAddr; 5] =
        reserve_addresses(5).try_into().expect("five");
    let peers = [peer, absent_peer1, absent_peer2].map(|peer| peer.to_string());
    let mut cluster = MembershipTestCluster { nodes: Vec::new(), peers: peers.to_vec() };
    cluster.add_node("first", &[peer, client, admin], Some(3));
    let queried = async {
        loop {
            match cluster.admin_request(0, "GET", "/v1/cluster", "").await {
                Some((200, body)) => return serde_json::from_str::<Value>(&body).expect("JSON"),
                _ => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let report = timeout(TEST_WAIT_TIMEOUT, queried).await.expect("a response");
    let row = find_node_row(&report, "role", &json!("joining")).expect("itself");
    assert_eq!((&row["name"], &row["peer"]), (&json!("first"), &json!(peers[0])), "{report}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_no_leader_is_shown_and_errors_name_the_quorum() {
    let mut cluster = MembershipTestCluster::start().await;
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    assert_eq!(
        cluster.run_cli_command(leader, &["status", "--check"]).await,
        CliOutput { code: Some(0), out: String::new(), error: String::new() }
    );

    others.iter().for_each(|other| cluster.nodes[*other].running.request_stop());
    cluster.wait_for_node_list(leader, "the leader notices the lost quorum", |nodes| leader_row(nodes).is_none()).await;
    let (_, metrics) = cluster.admin_request(leader, "GET", "/metrics", "").await.expect("a response");
    assert!(metrics.contains("\nmoim_raft_leader 0\n"), "{metrics}");
    assert!(cluster.list_nodes(leader).await["nodes"].as_array().expect("rows").iter().all(|row| row["up"].is_null()));
    let CliOutput { code, out, .. } = cluster.run_node_command(leader, &["list"]).await;
    assert!(code == Some(0) && out.contains("there is no leader with a quorum now"), "{out}");
    let CliOutput { code, out, error } = cluster.run_cli_command(leader, &["status"]).await;
    assert!(
        code == EXIT_FAILED && out.contains("this node cannot reach any of the others") && error.is_empty(),
        "{out}{error}"
    );
    let CliOutput { code, out, error } = cluster.run_cli_command(leader, &["status", "--check"]).await;
    assert!(code == EXIT_FAILED && out.is_empty() && error.contains("cannot reach any of the others"), "{out}{error}");

    let stopped_name = cluster.nodes[others[0]].name.clone();
    for action in ["replace", "promote", "remove"] {
        let CliOutput { code, error, .. } = cluster.run_node_command(leader, &[action, &stopped_name]).await;
        assert_eq!(code, EXIT_FAILED, "{action}: {error}");
        assert!(error.contains("there is no leader with a quorum now") && !error.contains("new node"), "{error}");
    }
    let (status, body) = cluster.admin_request_json(leader, "POST", "/v1/cluster/leader", Value::Null).await;
    assert_eq!((status, &body["error"]["code"]), (503, &json!("unavailable")), "{body}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_add_prints_the_command_and_waits_for_the_voter() {
    let mut cluster = MembershipTestCluster::start().await;
    let leader = cluster.leader().await;
    let CliOutput { code, error, .. } = cluster.run_node_command(leader, &["add", "node1"]).await;
    assert!(code == EXIT_INVALID && error.contains("node1 is already running"), "{code:?} {error}");
    let CliOutput { code, out, error } = cluster.run_node_command(leader, &["add", "node4", "--wait", "0"]).await;
    assert_eq!(code, EXIT_FAILED, "{error}");
    assert!(
        out.contains("moim serve --name node4 --join ") && cluster.peers.iter().all(|peer| out.contains(peer)),
        "{out}"
    );
    assert!(error.contains("node4 has not joined"), "{error}");

    let node4_addresses = reserve_addresses(3);
    cluster.add_node("node4", &node4_addresses, None);
    let CliOutput { code, out, error } = cluster.run_node_command(leader, &["add", "node4", "--voter"]).await;
    // The node may have joined before the command's first check, in which case the command says so.
    if code == EXIT_INVALID {
        assert!(error.contains("moim node promote node4"), "{error}");
    } else {
        assert!(code == Some(0) && out.contains("node4 votes: 4 voters"), "{code:?} {out} {error}");
    }
    cluster.stop().await;
}
