//! Tests `GET /metrics` on three nodes, including across the restart of one and the death of another.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use serde_json::json;

use crate::{
    harness::http,
    processes::{ChildProcessCluster, socketio_client::SocketIoTestClient},
};

const CLIENT_RECONNECT_DELAY: Duration = Duration::from_millis(300);
const EXPECTED_METRIC_TYPES: [(&str, &str); 33] = [
    ("moim_messages_accepted_total", "counter"),
    ("moim_messages_delivered_total", "counter"),
    ("moim_connections_opened_total", "counter"),
    ("moim_connections_refused_total", "counter"),
    ("moim_connections", "gauge"),
    ("moim_client_queue_bytes", "gauge"),
    ("moim_log_queue_commands", "gauge"),
    ("moim_queue_age_seconds", "gauge"),
    ("moim_raft_elections_total", "counter"),
    ("moim_raft_snapshots_total", "counter"),
    ("moim_raft_snapshot_index", "gauge"),
    ("moim_raft_snapshot_bytes", "gauge"),
    ("moim_disk_size_bytes", "gauge"),
    ("moim_disk_free_bytes", "gauge"),
    ("moim_session_gap_seconds", "histogram"),
    ("moim_sessions_resumed_total", "counter"),
    ("moim_replays_refused_total", "counter"),
    ("moim_messages_replayed_total", "counter"),
    ("moim_commit_seconds", "histogram"),
    ("moim_sync_seconds", "histogram"),
    ("moim_batch_commands", "histogram"),
    ("moim_sockets", "gauge"),
    ("moim_ready", "gauge"),
    ("moim_slow_consumers_disconnected_total", "counter"),
    ("moim_bus_frames_dropped_total", "counter"),
    ("moim_raft_term", "gauge"),
    ("moim_raft_leader", "gauge"),
    ("moim_raft_voters", "gauge"),
    ("moim_raft_live_voters", "gauge"),
    ("moim_raft_committed_index", "gauge"),
    ("moim_raft_applied_index", "gauge"),
    ("moim_raft_lag_entries", "gauge"),
    ("moim_raft_log_bytes", "gauge"),
];

/// One response from `/metrics`, with its samples indexed by name and labels.
struct MetricsScrape {
    text: String,
    samples: BTreeMap<String, f64>,
}

impl MetricsScrape {
    async fn fetch(admin: SocketAddr) -> Self {
        let (head, text) = http::send_http_get(admin, "/metrics").await.unwrap();
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("text/plain; version=0.0.4"), "{head}");
        let samples = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
            let (name, value) = line.rsplit_once(' ').unwrap();
            (name.to_owned(), value.parse().unwrap())
        });
        Self { samples: samples.collect(), text }
    }

    fn get(&self, name: &str) -> f64 {
        *self.samples.get(name).unwrap_or_else(|| panic!("{name} is not in\n{}", self.text))
    }

    fn session_gaps(&self, cause: &str) -> SessionGaps {
        let sample = |part| self.get(&format!("moim_session_gap_seconds_{part}{{cause=\"{cause}\"}}"));
        SessionGaps { count: sample("count"), seconds: sample("sum") }
    }
}

/// A gap is the time from losing a connection to resuming its session.
#[derive(Debug, PartialEq)]
struct SessionGaps {
    count: f64,
    seconds: f64,
}

async fn scrape_all_node_metrics(cluster: &ChildProcessCluster) -> Vec<MetricsScrape> {
    let mut scrapes = Vec::new();
    for admin in &cluster.admin_addresses {
        scrapes.push(MetricsScrape::fetch(*admin).await);
    }
    scrapes
}

fn sample_per_node(scrapes: &[MetricsScrape], name: &str) -> Vec<f64> {
    scrapes.iter().map(|node| node.get(name)).collect()
}

/// Reconnects the clients of a stopped node after `CLIENT_RECONNECT_DELAY`, alternating between `target_nodes`.
async fn reconnect_to_other_nodes(
    cluster: &ChildProcessCluster,
    clients: Vec<SocketIoTestClient>,
    target_nodes: [usize; 2],
) -> Vec<SocketIoTestClient> {
    for client in &clients {
        client.wait_disconnected().await;
    }
    tokio::time::sleep(CLIENT_RECONNECT_DELAY).await;
    let mut moved = Vec::new();
    for (n, client) in clients.into_iter().enumerate() {
        let node = target_nodes[n % 2];
        let auth = json!({ "pid": client.pid });
        let resumed = SocketIoTestClient::connect_with_auth(cluster.client_addresses[node], node, &auth).await;
        assert_eq!(resumed.sid, client.sid, "the same session");
        moved.push(resumed);
    }
    moved
}

#[tokio::test(flavor = "multi_thread")]
async fn every_metric_is_exported_from_the_start() {
    let cluster = ChildProcessCluster::start().await;
    let scrapes = scrape_all_node_metrics(&cluster).await;
    for MetricsScrape { text, .. } in &scrapes {
        for (name, kind) in EXPECTED_METRIC_TYPES {
            let help = text.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} ")));
            assert!(help.is_some_and(|help| !help.is_empty()), "{name} has no help in\n{text}");
            assert!(text.contains(&format!("# TYPE {name} {kind}\n")), "{name} is no {kind} in\n{text}");
        }
    }
    for node in &scrapes {
        assert_eq!(node.get("moim_sessions_resumed_total"), 0.0, "zero is reported too");
        assert_eq!(node.session_gaps("killed"), SessionGaps { count: 0.0, seconds: 0.0 });
        assert_eq!(node.get("moim_replays_refused_total{cause=\"trimmed\"}"), 0.0);
        for name in ["moim_batch_commands_count", "moim_commit_seconds_count", "moim_sync_seconds_count"] {
            assert!(node.get(name) >= 1.0, "{name}");
        }
        assert!(node.get("moim_raft_term") >= 1.0 && node.get("moim_raft_applied_index") >= 1.0);
        assert!(node.get("moim_raft_log_bytes") > 0.0);
        assert!(node.get("moim_disk_free_bytes") > 0.0);
        assert!(node.get("moim_disk_free_bytes") <= node.get("moim_disk_size_bytes"));
    }
    assert_eq!(scrapes.iter().map(|node| node.get("moim_raft_leader")).sum::<f64>(), 1.0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_clients_are_counted_on_their_new_node() {
    let mut cluster = ChildProcessCluster::start().await;
    let clients = connect_six_clients_to_node_2_and_check_counts(&cluster).await;
    let mut clients = restart_node_2_and_check_drain_gaps(&mut cluster, clients).await;
    let clients_of_node_1: Vec<SocketIoTestClient> = clients.extract_if(.., |client| client.node == 1).collect();
    let moved = kill_node_1_and_check_killed_gaps(&mut cluster, clients_of_node_1).await;

    // No node considers this connection dead, so resuming its session is a takeover.
    let auth = json!({ "pid": moved[0].pid });
    let resumed = SocketIoTestClient::connect_with_auth(cluster.client_addresses[2], 2, &auth).await;
    assert_eq!(resumed.sid, moved[0].sid);
    assert_eq!(MetricsScrape::fetch(cluster.admin_addresses[2]).await.session_gaps("takeover").count, 1.0);
    cluster.stop().await;
}

async fn connect_six_clients_to_node_2_and_check_counts(cluster: &ChildProcessCluster) -> Vec<SocketIoTestClient> {
    let mut clients = Vec::new();
    for _ in 0..6 {
        clients.push(SocketIoTestClient::connect(cluster.client_addresses[2], 2).await);
    }
    for client in &clients {
        assert_eq!(client.emit_and_await_ack("join", json!("room")).await[0]["ok"], json!(true));
    }
    assert_eq!(
        clients[0].emit_and_await_ack("message", json!({ "room": "room", "text": "hello" })).await[0]["ok"],
        json!(true)
    );
    let scrapes = scrape_all_node_metrics(cluster).await;
    assert_eq!(scrapes[2].get("moim_sockets"), 6.0);
    assert!(scrapes.iter().all(|node| node.get("moim_ready") == 1.0));
    assert_eq!(scrapes[2].get("moim_connections{transport=\"websocket\"}"), 6.0);
    assert_eq!(scrapes[2].get("moim_connections_opened_total{transport=\"websocket\"}"), 6.0);
    assert_eq!(scrapes[2].get("moim_connections_opened_total{transport=\"polling\"}"), 0.0);
    let messages = ["accepted", "delivered"].map(|what| scrapes[2].get(&format!("moim_messages_{what}_total")));
    assert_eq!(messages, [1.0, 6.0], "one message was accepted, and delivered to each client");
    assert_eq!(scrapes[0].get("moim_messages_accepted_total"), 0.0, "only the sender's node counts a message");
    clients
}

async fn restart_node_2_and_check_drain_gaps(
    cluster: &mut ChildProcessCluster,
    clients: Vec<SocketIoTestClient>,
) -> Vec<SocketIoTestClient> {
    cluster.stop_node(2).await;
    let moved = reconnect_to_other_nodes(cluster, clients, [0, 1]).await;
    cluster.restart_node(2).await;
    let scrapes = scrape_all_node_metrics(cluster).await;
    let gaps: Vec<SessionGaps> = scrapes.iter().map(|node| node.session_gaps("drain")).collect();
    assert_eq!(gaps.iter().map(|gap| gap.count).collect::<Vec<_>>(), [3.0, 3.0, 0.0]);
    assert!(gaps.iter().map(|gap| gap.seconds).sum::<f64>() >= 6.0 * CLIENT_RECONNECT_DELAY.as_secs_f64(), "{gaps:?}");
    assert_eq!(sample_per_node(&scrapes, "moim_sockets"), [3.0, 3.0, 0.0]);
    // At least the joins are replayed, because the clients gave no offset that shows what they have seen.
    assert!(sample_per_node(&scrapes, "moim_messages_replayed_total").iter().sum::<f64>() >= 6.0);
    moved
}

/// The clients' gaps start with the kill, not when the node is declared down.
async fn kill_node_1_and_check_killed_gaps(
    cluster: &mut ChildProcessCluster,
    clients: Vec<SocketIoTestClient>,
) -> Vec<SocketIoTestClient> {
    cluster.kill_node(1).await;
    // All return to node 0. The freshly restarted node 2 would not know of the death yet, and would count a takeover.
    let moved = reconnect_to_other_nodes(cluster, clients, [0, 0]).await;
    let scrapes = [
        MetricsScrape::fetch(cluster.admin_addresses[0]).await,
        MetricsScrape::fetch(cluster.admin_addresses[2]).await,
    ];
    let gaps: Vec<SessionGaps> = scrapes.iter().map(|node| node.session_gaps("killed")).collect();
    assert_eq!(gaps.iter().map(|gap| gap.count).collect::<Vec<_>>(), [3.0, 0.0], "{gaps:?}");
    assert!(gaps.iter().all(|gap| gap.seconds >= gap.count * CLIENT_RECONNECT_DELAY.as_secs_f64()), "{gaps:?}");
    let resumed = sample_per_node(&scrapes, "moim_sessions_resumed_total");
    assert_eq!(resumed, [6.0, 0.0], "node 0 resumed three sessions after the drain, and three after the kill");
    moved
}
