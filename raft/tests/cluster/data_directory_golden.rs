//! Checks that the data directory of a released version still opens with its contents. In `tests/golden/folder-1`,
//! `data` has an identity, a partly purged log and snapshots, and `known` has an applied index and the state's hash
//! there.
//!
//! Until its format is released, `MOIM_GOLDEN=write cargo test --test cluster directory_golden` may regenerate it.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use moim_raft::{
    Secret, Store, StoreConfig,
    command::{Command, Limits, NodeInfo, Reply, User},
    level::KNOWN,
};
use tokio::{
    net::TcpListener,
    time::{Duration, timeout},
};

use crate::harness::{InProcessNode, TEST_WAIT_TIMEOUT, lobby_room, ports, publish_command, test_ns, wait_until};

/// Enough messages, at one per entry, for the log to be purged behind a snapshot.
const GOLDEN_MESSAGE_COUNT: usize = 40;

async fn open_node_on_directory(data: &Path) -> InProcessNode {
    let listener = TcpListener::bind(ports::reserve_address()).await.unwrap();
    let info = NodeInfo { name: "n1".to_owned(), peer: "127.0.0.1:3200".to_owned(), ..NodeInfo::default() };
    let config = StoreConfig {
        data: data.to_owned(),
        info,
        join: Vec::new(),
        expect: 1,
        secret: Secret::default(),
        certificates: Default::default(),
        limits: Limits::default(),
        node_timeout: Duration::from_secs(5),
        session_ttl: Duration::from_secs(120),
        presence_grace: Duration::from_secs(20),
        replace_after: Duration::from_secs(600),
        heartbeat: Duration::from_millis(50),
        election: Duration::from_millis(250),
        snapshot_every: 10,
        disk: Default::default(),
    };
    let (store, feeds) = Store::open(config, listener).await.expect("the directory opens");
    let node = InProcessNode::new(store, feeds);
    let mut started = node.store.started();
    timeout(TEST_WAIT_TIMEOUT, started.wait_for(|started| *started)).await.expect("it starts").unwrap();
    node
}

fn golden_data_directory_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/folder-1")
}

fn nth_message_text(n: usize) -> String {
    format!("\"message {n}\"")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_directory_of_the_first_version_opens_with_its_contents() {
    if env::var_os("MOIM_GOLDEN").is_some_and(|what| what == "write") {
        write_golden().await;
    }
    let expected = fs::read_to_string(golden_data_directory_path().join("known")).unwrap();
    let (index, expected_hash) = expected.trim().split_once(' ').expect("an index and a hash");
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("n1");
    copy_dir(&golden_data_directory_path().join("data"), &data);
    let node = open_node_on_directory(&data).await;
    let (_, hash) = node.store.hash_at(Some(index.parse().unwrap())).expect("the node has applied that index");
    assert_eq!(format!("{hash:032x}"), expected_hash);
    let mut texts: Vec<_> = (0..GOLDEN_MESSAGE_COUNT).map(nth_message_text).collect();
    assert_eq!(node.lobby_texts(), texts);
    node.store.read(|state| {
        let page_size = 9;
        let members = state.members(&test_ns(), &lobby_room(), None, page_size);
        assert_eq!(members, [User::new("bob").unwrap()], "ann has left");
        assert!(state.level() >= Some(1));
    });
    // The node must also be able to continue from this directory, like any node of this version.
    wait_until(|| node.store.status().level == Some(KNOWN.max)).await;
    let by = node.open_lobby_session("carol").await;
    let text = "\"after\"";
    node.execute_with_retry(publish_command(&by, text)).await;
    texts.push(text.to_owned());
    assert_eq!(node.lobby_texts(), texts);
    node.store.close().await.unwrap();
}

async fn write_golden() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("n1");
    let node = open_node_on_directory(&data).await;
    let ann = node.open_lobby_session("ann").await;
    let bob = node.open_lobby_session("bob").await;
    for n in 0..GOLDEN_MESSAGE_COUNT {
        let mid = Some(format!("mid {n}"));
        let publish = Command::Publish { by: ann.clone(), room: lobby_room(), text: nth_message_text(n), mid };
        assert!(matches!(node.execute_with_retry(publish).await.reply, Reply::Published { .. }));
    }
    node.execute_with_retry(Command::Enter { by: bob.clone(), room: lobby_room() }).await;
    node.execute_with_retry(Command::Leave { by: ann.clone(), room: lobby_room() }).await;
    node.execute_with_retry(Command::Lost(vec![ann])).await;
    let snapshots = || fs::read_dir(data.join("snapshots")).unwrap().count();
    wait_until(|| snapshots() > 0).await;
    node.store.close().await.unwrap();

    let newest_index = None;
    let (index, hash) = node.store.hash_at(newest_index).unwrap();
    _ = fs::remove_dir_all(golden_data_directory_path());
    copy_dir(&data, &golden_data_directory_path().join("data"));
    // Leave out the checkpoint, which will be rebuilt, and the file that only reserves disk space.
    _ = fs::remove_dir_all(golden_data_directory_path().join("data/state"));
    _ = fs::remove_file(golden_data_directory_path().join("data/reserve"));
    fs::write(golden_data_directory_path().join("known"), format!("{index} {hash:032x}\n")).unwrap();
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(|file| file.unwrap().path()) {
        let to = to.join(file.file_name().unwrap());
        if file.is_dir() { copy_dir(&file, &to) } else { _ = fs::copy(&file, &to).unwrap() }
    }
}
