//! A stopped node closes its files, so that an application can restart it without running out of descriptors. Any
//! reference cycle that includes the store would keep them open.

use std::{
    fs,
    path::{Path, PathBuf},
};

use moim::{Builder, FullConfig};
use tokio::sync::oneshot;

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
