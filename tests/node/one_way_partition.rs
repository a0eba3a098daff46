//! A one-way partition, as caused by a firewall that allows only one direction: the other nodes can reach a follower,
//! but it cannot reach them. It still receives the leader's heartbeats, yet cannot serve its clients.

use std::{net::SocketAddr, path::Path, time::Duration};

use moim::config::Config;
use serde_json::Value;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use tokio_tungstenite::WebSocketStream;

use crate::{
    fault_proxy::{LinkMode, Links},
    harness::{
        TEST_WAIT_TIMEOUT,
        client_port::{connect_until_ready, next_websocket_text, send_packet},
        http,
        in_process_node::{self, InProcessNode},
        ports::reserve_addresses,
    },
};

const NODES: usize = 3;

/// Repeats a GET until `is_expected` accepts its status and body, and returns that body.
async fn http_get_until(admin: SocketAddr, path: &str, is_expected: impl Fn(u16, &str) -> bool) -> String {
    let polling = async {
        loop {
            if let Some((status, body)) =
                http::try_http_request(admin, "GET", path, http::LOCALHOST_HOST_HEADER, "").await
                && is_expected(status, &body)
            {
                return body;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, polling).await.unwrap_or_else(|_| panic!("{path} never gave the expected response"))
}

/// The settings of a node that its peers reach through `links`.
fn config_behind_links(node: usize, directory: &Path, links: &Links) -> Config {
    let name = format!("node{node}");
    let addresses = reserve_addresses(3).try_into().expect("client, admin and peer");
    let mut config = in_process_node::single_node_config(&name, directory.join(&name), addresses);
    links.set_target(node, &config.peer.to_string());
    config.advertise_peer = Some(links.addrs[node].clone());
    config.join = links.addrs.clone();
    config.expect = Some(NODES);
    config.node.isolation = Duration::from_secs(6);
    config
}

/// The rows of `/v1/nodes`, once there is a leader. They are sorted by name, and thus by index.
async fn node_rows(admin: SocketAddr) -> Vec<Value> {
    let body = http_get_until(admin, "/v1/nodes", |_, body| body.contains(r#""leader":true"#)).await;
    let body: Value = serde_json::from_str(&body).expect("JSON");
    body["nodes"].as_array().expect("a list of nodes").clone()
}

async fn connect_client(address: SocketAddr) -> WebSocketStream<TcpStream> {
    let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
    let tcp = TcpStream::connect(address).await.expect("accepted");
    let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
    assert!(next_websocket_text(&mut ws).await.expect("open").starts_with("0{"));
    connect_until_ready(&mut ws, "").await;
    ws
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_reach_its_leader_is_not_ready_and_disconnects_clients() {
    let directory = tempfile::tempdir().expect("a directory");
    let links = Links::new(NODES).await;
    let configs: Vec<Config> = (0..NODES).map(|node| config_behind_links(node, directory.path(), &links)).collect();
    let running: Vec<InProcessNode> = configs.iter().cloned().map(InProcessNode::start).collect();
    for config in &configs {
        http::wait_for_node_ready(config.admin).await;
    }
    // The proxy recognises the sender of a connection by its node id.
    let rows = node_rows(configs[0].admin).await;
    for (node, row) in rows.iter().enumerate() {
        links.set_node_id(node, row["id"].as_str().and_then(|id| id.parse().ok()).expect("an id"));
    }
    let follower = rows.iter().position(|row| row["leader"] == false).expect("a follower");
    let Config { client, admin, .. } = configs[follower];
    let mut ws = connect_client(client).await;

    for peer in (0..NODES).filter(|peer| *peer != follower) {
        links.set(follower, peer, LinkMode::Refuse);
    }
    send_packet(&mut ws, r#"421["join","r"]"#).await;
    let ack = next_websocket_text(&mut ws).await.expect("the client is still connected");
    assert!(ack.starts_with("431[") && ack.contains("unavailable"), "{ack}");
    http_get_until(admin, "/readyz?verbose", |status, why| {
        status == 503 && why.starts_with("stuck: this node hears from a leader, but ")
    })
    .await;
    assert_eq!(next_websocket_text(&mut ws).await, None, "the client is disconnected");

    links.heal();
    http::wait_for_node_ready(admin).await;
    for mut node in running {
        node.request_stop();
        node.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error");
    }
}
