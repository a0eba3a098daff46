//! Tests that need access to a node's internals.

// These tests use the WebSocket client that this feature enables.
#[cfg(feature = "cli")]
mod user_budget;

use std::{path::Path, sync::Arc, time::Duration};

use moim_raft::{
    Feeds, Secret, Store,
    command::{Command, Namespace, Position, SessionEpoch, Sid, User},
    state::Session,
};

use crate::{
    chat::delivery::player,
    client::Transport,
    config::{Config, Settings},
    handlers::Handlers,
    node::{
        Node, loaded_settings::LoadedSettings, ports, queue_ages::queue_ages, upgrade::InPlaceUpgradeState, wiring,
    },
    session::{
        connect_error::TransientFailure,
        offsets::EventEncodings,
        resume::{Recovery, ReplayFailure, ResumeOutcome, ResumeRequest},
        seat::Seat,
    },
};

/// Builds a single node without starting its tasks or its client port.
async fn build_node(directory: &Path) -> (Node, Feeds) {
    let any_port = ([127, 0, 0, 1], 0).into();
    let data = directory.join("data");
    let defaults = Settings::default().finish().expect("valid defaults");
    let config = Config { name: "node1".to_owned(), data, peer: any_port, ..defaults };
    let port = ports::bind_configured_port("peer", config.peer).and_then(ports::into_tokio_listener).expect("a port");
    let store_config = wiring::store_config(&config, config.peer_address(), Secret::default(), Default::default());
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

async fn open_session(node: &Node) -> Session {
    node.store.started().wait_for(|started| *started).await.expect("it starts");
    let sid = Sid::from_random([7; 16]);
    let ns = Namespace::new("/").expect("a name");
    let user = User::new("late").expect("a name");
    let open = Command::Open { sid: sid.clone(), ns, user, guest: false, pid: [7; 32] };
    node.store.propose_and_wait(open).await.expect("a quorum");
    node.store.read(|state| state.session(&sid)).expect("the session was opened")
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_never_takes_its_seat_is_cut() {
    let directory = tempfile::tempdir().expect("a directory");
    let (node, feeds) = build_node(directory.path()).await;

    let scenario = async {
        let session = open_session(&node).await;
        let seat = node.chat.seats.get(&session.epoch()).expect("the player made it");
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

/// An owner whose sessions always have an incomplete replay.
struct RefusingOwner<'a> {
    node: &'a Node,
    transport: &'a Transport,
}

impl Recovery for RefusingOwner<'_> {
    fn expect_session(&mut self, session: &Session) -> User {
        session.user.clone()
    }

    fn take_seat(&self, epoch: &SessionEpoch) -> Result<Arc<Seat>, TransientFailure> {
        let seat = self.node.chat.seats.get(epoch).expect("the player made it");
        let wants_offsets = true;
        seat.bind_transport(self.transport, wants_offsets);
        self.node.sessions.clients.add(&seat);
        Ok(seat)
    }

    async fn replay(&self, _: &Seat, _: Position) -> Result<Vec<EventEncodings>, ReplayFailure> {
        Err(ReplayFailure::Incomplete("trimmed"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn seat_of_a_refused_replay_is_released_without_cutting_the_transport() {
    let directory = tempfile::tempdir().expect("a directory");
    let (node, feeds) = build_node(directory.path()).await;

    let scenario = async {
        let Session { sid, ns, pid, .. } = open_session(&node).await;
        let transport = &node.sessions.transports.open_for_test();
        let request = ResumeRequest { ns: &ns, pid, offset: None, transport, arrived_at: std::time::Instant::now() };
        let outcome = node.sessions.resume_session(request, RefusingOwner { node: &node, transport }).await;
        let Ok(ResumeOutcome::ReplayIncomplete(epoch)) = outcome else { panic!("the replay was not refused") };
        assert!(!node.sessions.clients.contains(transport));

        // Nobody ends the session here, as if the commands that follow a refusal were slow.
        let seat = node.chat.seats.get(&epoch).expect("the session still has it");
        let mut ticker = moim_raft::tick::Ticker::new(Duration::from_millis(20));
        let is_lost = || node.store.read(|state| state.session(&sid)).is_some_and(|session| session.lost_at.is_some());
        let released = async {
            while !is_lost() {
                ticker.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), released).await.expect("maintenance releases the session");
        seat.evict();
        seat.disconnect();
        assert!(!transport.is_closed());
    };
    let never_cancelled = tokio_util::sync::CancellationToken::new();
    tokio::select! {
        () = node.sessions.losses.run(&node.store, &never_cancelled) => {}
        () = scenario => {}
        _ = player::play(feeds.plays, node.chat.seats.clone(), &node.observers, std::future::pending()) => {
            panic!("the store has closed")
        }
        () = node.run_maintenance() => {}
    }
    node.store.close().await.expect("the store closes cleanly");
}

#[tokio::test(flavor = "multi_thread")]
async fn player_queue_has_an_age_until_the_player_has_caught_up() {
    let directory = tempfile::tempdir().expect("a directory");
    let (node, feeds) = build_node(directory.path()).await;
    let has_age = || queue_ages(&node).iter().any(|queue| queue.queue == "player" && !queue.age.is_zero());
    let wait_for_age = async |expected| {
        let mut ticker = moim_raft::tick::Ticker::new(Duration::from_millis(5));
        let reached = async {
            while has_age() != expected {
                ticker.tick().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), reached).await.expect("the age changes");
    };

    // The node's first entries wait for the player.
    wait_for_age(true).await;
    tokio::select! {
        () = wait_for_age(false) => {}
        _ = player::play(feeds.plays, node.chat.seats.clone(), &node.observers, std::future::pending()) => {
            panic!("the store has closed")
        }
    }
    node.store.close().await.expect("the store closes cleanly");
}
