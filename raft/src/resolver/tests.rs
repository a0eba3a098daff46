//! Tests connecting to a host through a fake name server, which responds only when the test says so.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
        mpsc,
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::net::TcpListener;

use super::{Host, Remote, lookup_state::LookupState};

const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

struct NameServer {
    responses: mpsc::Sender<io::Result<Vec<SocketAddr>>>,
    lookups: Arc<AtomicUsize>,
}

fn host_and_name_server() -> (Host, NameServer) {
    let (responses, pending) = mpsc::channel();
    let lookups = Arc::new(AtomicUsize::new(0));
    let pending = Mutex::new(pending);
    let count = lookups.clone();
    let lookup = move |_: &str| {
        count.fetch_add(1, Relaxed);
        pending.lock().recv().map_err(io::Error::other)?
    };
    (Host::named("chat.test", Arc::new(lookup)), NameServer { responses, lookups })
}

async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind((LOOPBACK, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

#[tokio::test]
async fn connections_use_the_last_address_and_share_one_pending_lookup() {
    let (host, server) = host_and_name_server();
    let (listener, port) = listen().await;
    host.set_initial_addresses(&[LOOPBACK]);
    for _ in 0..5 {
        host.connect(port, Remote::Verified).await.unwrap();
    }
    assert!(server.lookups.load(Relaxed) <= 1, "the server never responds, so the first lookup stays pending");
    drop(listener);
    assert_eq!(host.connect(port, Remote::Verified).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_first_connection_waits_for_the_lookup_and_a_failure_keeps_the_address() {
    let (host, server) = host_and_name_server();
    let (_listener, port) = listen().await;
    server.responses.send(Err(io::Error::other("no server"))).unwrap();
    assert_eq!(
        host.connect(port, Remote::Verified).await.unwrap_err().to_string(),
        "name resolution of chat.test fails (no server)"
    );
    server.responses.send(Ok(vec![(LOOPBACK, 0).into()])).unwrap();
    host.connect(port, Remote::Verified).await.unwrap();
    drop(server);
    host.connect(port, Remote::Verified).await.expect("lookups fail from now on, but the address stays");
}

#[tokio::test]
async fn only_a_node_is_dialed_at_the_address_of_a_name_that_no_longer_exists() {
    let (_listener, port) = listen().await;
    // An empty name fails without a request to a name server.
    let host = Host::named("chat.test", Arc::new(|_: &str| Ok(("", 0).to_socket_addrs()?.collect())));
    assert!(host.is_unresolved());
    host.wait_for_first_lookup().await;
    assert!(!host.is_unresolved(), "the name is now known not to exist");
    host.set_initial_addresses(&[LOOPBACK]);
    host.connect(port, Remote::Verified).await.unwrap();
    let refused = host.connect(port, Remote::Unverified).await.unwrap_err();
    assert!(refused.to_string().starts_with("name resolution of chat.test fails"), "{refused}");
}

#[test]
fn lookups_are_a_problem_from_two_seconds_until_one_is_quick() {
    let began = Instant::now();
    let mut state = LookupState::default();
    let at = |seconds| began + Duration::from_secs(seconds);
    let resolved_to = |last: u8| Ok(vec![([10, 0, 0, last], 0).into()]);
    let warning = |state: &LookupState, seconds| state.problem("b", at(seconds)).map(|problem| problem.to_string());

    state.begin_lookup(at(0));
    assert_eq!(warning(&state, 1), None);
    assert!(warning(&state, 2).unwrap().contains("takes more than 2 s, so this node cannot connect to it"));
    state.end_lookup(resolved_to(1), at(5));
    assert!(!state.is_due_for_refresh(at(9)));
    assert!(state.is_due_for_refresh(at(10)), "a refresh is due 5 s after the last lookup ended");

    state.begin_lookup(at(10));
    state.end_lookup(Err("no server".to_owned()), at(10));
    assert!(warning(&state, 10).unwrap().contains("fails (no server), so this node uses its last address, 10.0.0.1"));

    state.begin_lookup(at(15));
    state.end_lookup(resolved_to(2), at(15));
    assert_eq!(warning(&state, 60), None, "a quick success ends the problem");
    assert_eq!(Ok(state.addresses), resolved_to(2));
}
