//! A one-way partition: a node that the others reach, but that cannot reach them, as behind a firewall that passes one
//! direction. It receives its leader's messages, but cannot serve its clients.

use std::{net::SocketAddr, time::Duration};

use moim::config::Config;
use serde_json::Value;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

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

/// Repeats a GET until the response satisfies `holds`, and returns its body.
async fn http_get_until(admin: SocketAddr, path: &str, holds: impl Fn(u16, &str) -> bool) -> String {
    let polling = async {
        loop {
            if let Some((status, body)) =
                http::try_http_request(admin, "GET", path, http::LOCALHOST_HOST_HEADER, "").await
                && holds(status, &body)
            {
                return body;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_WAIT_TIMEOUT, polling).await.unwrap_or_else(|_| panic!("{path} never gave the expected response"))
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_reach_its_leader_is_not_ready_and_disconnects_clients() {
    let directory = tempfile::tempdir().expect("a directory");
    let links = Links::new(3).await;
    let all = reserve_addresses(9);
    let mut running = Vec::new();
    for (i, three) in all.chunks(3).enumerate() {
        let [client, admin, peer] = three.try_into().expect("three");
        links.set_target(i, &peer.to_string());
        let name = format!("node{i}");
        let mut config: Config =
            in_process_node::single_node_config(&name, directory.path().join(&name), [client, admin, peer]);
        (config.advertise_peer, config.join) = (Some(links.addrs[i].clone()), links.addrs.clone());
        (config.expect, config.node.isolation) = (Some(3), Duration::from_secs(6));
        running.push(InProcessNode::start(config));
    }
    for three in all.chunks(3) {
        http::wait_for_node_ready(three[1]).await;
    }
    let nodes = http_get_until(all[1], "/v1/nodes", |_, body| body.contains(r#""leader":true"#)).await;
    let nodes: Value = serde_json::from_str(&nodes).expect("JSON");
    let rows = nodes["nodes"].as_array().expect("rows");
    for (i, row) in rows.iter().enumerate() {
        links.set_node_id(i, row["id"].as_str().and_then(|id| id.parse().ok()).expect("an id"));
    }
    let cut = rows.iter().position(|row| row["leader"] == false).expect("two of them");
    let [client, admin, _] = all[cut * 3..][..3] else { unreachable!() };

    let url = format!("ws://{client}/socket.io/?EIO=4&transport=websocket");
    let tcp = TcpStream::connect(client).await.expect("accepted");
    let (mut ws, _) = tokio_tungstenite::client_async(url, tcp).await.expect("upgraded");
    assert!(next_websocket_text(&mut ws).await.expect("open").starts_with("0{"));
    connect_until_ready(&mut ws, "").await;
    (0..3).filter(|other| *other != cut).for_each(|other| links.set(cut, other, LinkMode::Refuse));
    send_packet(&mut ws, r#"421["join","r"]"#).await;
    let ack = next_websocket_text(&mut ws).await.expect("it is still there");
    assert!(ack.starts_with("431[") && ack.contains("unavailable"), "{ack}");
    http_get_until(admin, "/readyz?verbose", |status, why| {
        status == 503 && why.starts_with("stuck: this node hears from a leader, but ")
    })
    .await;
    assert_eq!(next_websocket_text(&mut ws).await, None);

    links.heal();
    http::wait_for_node_ready(admin).await;
    for mut node in running {
        node.request_stop();
        node.exit_result(TEST_WAIT_TIMEOUT).await.expect("no error");
    }
}
