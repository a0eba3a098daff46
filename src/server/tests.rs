//! Tests that need access to a node's internals.

// These tests use the WebSocket client that this feature enables.
#[cfg(feature = "cli")]
mod user_budget;

use std::{path::Path, time::Duration};

use moim_raft::{
    Feeds, Secret, Store,
    command::{Command, Namespace, Reply, SessionEpoch, Sid, User},
};

use crate::{
    chat::delivery::player,
    config::Config,
    handlers::Handlers,
    node::{Node, loaded_settings::LoadedSettings, ports, upgrade::InPlaceUpgradeState, wiring},
};

/// Builds a single node without starting its tasks or its client port.
async fn build_node(directory: &Path) -> (Node, Feeds) {
    let any_port = ([127, 0, 0, 1], 0).into();
    let data = directory.join("data");
    let config = Config { name: "node1".to_owned(), data, peer: any_port, expect: Some(1), ..Config::default() };
    let port = ports::bind_configured_port("peer", config.peer).and_then(ports::into_tokio_listener).expect("a port");
    let store_config = wiring::store_config(
        &config,
        &Default::default(),
        config.peer_address(),
        Secret::default(),
        Default::default(),
    );
    let (store, feeds) = Store::open(store_config, port).await.expect("an empty directory");
    let config = config.into();
    let handlers = Handlers::default();
    let accepts_clients = true;
    let (upgrade, _) = InPlaceUpgradeState::new(accepts_clients, None);
    let node = Node::new(wiring::NodeParts {
        services: LoadedSettings::new(&config, &handlers).expect("it needs no file").services,
        config,
        explicit_defaults: Default::default(),
        handlers,
        certificates: Vec::new(),
        client_tls: None,
        store,
        upgrade,
    });
    (node, feeds)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_never_takes_its_seat_is_cut() {
    let directory = tempfile::tempdir().expect("a directory");
    let (node, feeds) = build_node(directory.path()).await;

    let scenario = async {
        node.store.started().wait_for(|started| *started).await.expect("it starts");
        let sid = Sid::from_random([7; 16]);
        let ns = Namespace::new("/").expect("a name");
        let user = User::new("late").expect("a name");
        let open = Command::Open { sid: sid.clone(), ns, user, guest: false, pid: [7; 32] };
        let Reply::Seated { generation, .. } = node.store.propose_and_wait(open).await.expect("a quorum").reply else {
            panic!("the session was not opened")
        };

        let seat = node.chat.seats.get(&SessionEpoch { sid, generation }).expect("the player made it");
        let transport = node.sessions.transports.open_for_test();
        let wants_offsets = true;
        seat.bind_transport(&transport, wants_offsets);
        let closed = tokio::time::timeout(Duration::from_secs(30), transport.closed()).await;
        closed.expect("maintenance evicts the seat, because no socket claims it");
    };
    tokio::select! {
        () = scenario => {}
        _ = player::play(feeds.plays, node.chat.seats.clone(), &node.observers, std::future::pending()) => {
            panic!("the store has closed")
        }
        () = node.run_maintenance() => {}
    }
    node.store.close().await.expect("the store closes cleanly");
}
