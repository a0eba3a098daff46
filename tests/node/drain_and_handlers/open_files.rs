//! A stopped node closes its files, so that an application can restart it without running out of descriptors. Any
//! reference cycle that includes the store would keep them open.

use std::{
    fs,
    path::{Path, PathBuf},
};

use moim::{Builder, FullConfig, config::ExplicitDefaults, server};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    sync::oneshot,
};

use super::*;

/// The files below `dir` that this process has open. Only Linux lists them.
fn open_files(dir: &Path) -> Vec<PathBuf> {
    let dir = dir.canonicalize().expect("the directory exists");
    let Ok(descriptors) = fs::read_dir("/proc/self/fd") else { return Vec::new() };
    let files = descriptors.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    files.filter(|file| file.starts_with(&dir)).collect()
}

pub async fn wait_until_closed(dir: &Path) {
    let closing = async {
        while !open_files(dir).is_empty() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(TEST_WAIT_TIMEOUT, closing).await.is_ok(), "still open: {:?}", open_files(dir));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_every_kind_of_namespace_closes_its_files() {
    let data = tempfile::tempdir().expect("a directory");
    let addresses = ports::reserve_addresses(3).try_into().expect("client, admin and peer");
    let mut config =
        FullConfig::from(in_process_node::single_node_config("node1", data.path().join("data"), addresses));
    config.workers.namespaces = vec!["/workers".to_owned(), "/tenants/{id}".to_owned()];
    let server = Builder::from(config).on("/games/{id}", async |_: SocketRef| {}).build().expect("valid settings");
    let address = server.addresses().client;
    let (stop, stopped) = oneshot::channel::<()>();
    let running = tokio::spawn(server.with_graceful_shutdown(async { _ = stopped.await }).run());
    http::wait_for_node_ready(address).await;

    let mut ws = open_websocket(address).await;
    connect_until_ready(&mut ws, "").await;
    send_packet(&mut ws, r#"40/games/1,{"user":"ada"}"#).await;
    wait_for_packet(&mut ws, "40/games/1,").await;
    send_packet(&mut ws, "40/unknown,").await;
    wait_for_packet(&mut ws, "44/unknown,").await;
    if cfg!(target_os = "linux") {
        assert!(!open_files(data.path()).is_empty());
    }

    stop.send(()).expect("the node runs");
    wait_for_websocket_close(&mut ws).await;
    running.await.expect("no panic").expect("no error");
    wait_until_closed(data.path()).await;
}

async fn send_worker_message(link: &mut BufReader<TcpStream>, message: Value) {
    let with_length = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let parts = [with_length(message.to_string().as_bytes()), with_length(b"")].concat();
    link.write_all(&with_length(&parts)).await.expect("an open link");
}

async fn read_node_message(link: &mut BufReader<TcpStream>) -> Value {
    let mut frame = vec![0; link.read_u32().await.expect("a length") as usize];
    link.read_exact(&mut frame).await.expect("a frame");
    let mut parts = frame.as_slice();
    let length = parts.read_u32().await.expect("a part") as usize;
    serde_json::from_slice(&parts[..length]).expect("JSON")
}

/// Opens a worker's link, and accepts the first socket that the node offers.
async fn accept_socket_as_worker(admin: SocketAddr) -> BufReader<TcpStream> {
    let mut link = BufReader::new(TcpStream::connect(admin).await.expect("accepted"));
    let request =
        "GET /v1/workers/link HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: moim-worker/1\r\n\r\n";
    link.write_all(request.as_bytes()).await.expect("sent");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(link.read_line(&mut head).await.expect("a response"), 0, "{head}");
    }
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");

    send_worker_message(&mut link, json!({ "type": "hello", "worker": 1, "name": "worker1" })).await;
    send_worker_message(&mut link, json!({ "type": "ready" })).await;
    loop {
        let message = read_node_message(&mut link).await;
        if message["type"] == "connect" {
            let accept = json!({ "type": "accept", "socket": message["socket"], "recovery": false });
            send_worker_message(&mut link, accept).await;
            return link;
        }
    }
}

/// A node that stops without a drain, or without a quorum, never sees the ends of its clients' sessions in the log.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_stops_with_connected_clients_closes_its_files() {
    let data = tempfile::tempdir().expect("a directory");
    let addresses = ports::reserve_addresses(3).try_into().expect("client, admin and peer");
    let mut config =
        FullConfig::from(in_process_node::single_node_config("node1", data.path().join("data"), addresses));
    config.workers.namespaces = vec!["/workers".to_owned()];
    let address = config.client;
    let admin = config.admin;
    let (stop, stopped) = oneshot::channel::<()>();
    let shutdown = async { _ = stopped.await };
    let skip_drain = std::future::ready(());
    let defaults = ExplicitDefaults::default();
    let run = server::run_with_explicit_defaults(config, defaults, Handlers::default(), shutdown, skip_drain, None);
    let running = tokio::spawn(run);
    http::wait_for_node_ready(address).await;

    let mut ws = open_websocket(address).await;
    connect_until_ready(&mut ws, "").await;

    // The worker's client polls, so its session does not end when the port closes.
    let polling = "/socket.io/?EIO=4&transport=polling";
    let (_, open) = http::send_http_get(address, polling).await.expect("a session");
    let open: Value = serde_json::from_str(&open[1..]).expect("an OPEN packet");
    let session = format!("{polling}&sid={}", open["sid"].as_str().expect("text"));
    http::send_http_request(address, "POST", &session, http::LOCALHOST_HOST_HEADER, "40/workers,").await.expect("sent");
    let _link = timeout(TEST_WAIT_TIMEOUT, accept_socket_as_worker(admin)).await.expect("the worker is asked");
    let poll = async || http::send_http_get(address, &session).await.expect("a response").1;
    let poll_until_connected = async { while !poll().await.contains("40/workers,") {} };
    timeout(TEST_WAIT_TIMEOUT, poll_until_connected).await.expect("a CONNECT reply");

    stop.send(()).expect("the node runs");
    running.await.expect("no panic").expect("no error");
    wait_until_closed(data.path()).await;
}
