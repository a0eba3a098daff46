//! Runs a store node in a child process of the benchmark. The node prints its listen address, reads the peer addresses
//! from standard input, and then responds to each request line with a line of `name=number` pairs.

use std::{
    io::{BufRead, Write},
    path::PathBuf,
    time::Duration,
};

use moim_raft::{
    Feeds, Play, Secret, Store, StoreConfig,
    cluster::limits::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL},
    command::{Limits, NodeInfo},
};
use tokio::net::TcpListener;

use crate::load_generator::{self, WriteStallProbe};

pub const DATA_DIR_VAR: &str = "MOIM_BENCH_DATA";
pub const LISTEN_ADDR_VAR: &str = "MOIM_BENCH_LISTEN";
pub const CLUSTER_SECRET_VAR: &str = "MOIM_BENCH_SECRET";

/// Lower than the server's setting, so that a run includes some snapshots.
const ENTRIES_PER_SNAPSHOT: u64 = 20_000;

/// Runs until standard input is closed.
pub fn main(data: PathBuf) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listen = std::env::var(LISTEN_ADDR_VAR).expect("an address to listen at");
    let listener = runtime.block_on(TcpListener::bind(listen)).expect("the address is free");
    print_response_line(&listener.local_addr().expect("it is bound").to_string());
    let mut lines = std::io::stdin().lock().lines();
    let mut next_line = move || lines.next().and_then(Result::ok);
    let Some(addresses) = next_line() else { return };
    let (peer, peers) = addresses.split_once(' ').expect("this node's address, then those of all nodes");
    let config = bench_store_config(data, peer.to_owned(), peers.split(',').map(str::to_owned).collect());
    let (store, feeds) = runtime.block_on(Store::open(config, listener)).expect("the store opens");
    runtime.spawn(run_noop_player(feeds));
    let mut stall_probe = None;
    while let Some(line) = next_line() {
        let response = runtime.block_on(handle_bench_request(&store, &mut stall_probe, &line));
        print_response_line(&response);
    }
    _ = runtime.block_on(store.close());
}

fn print_response_line(line: &str) {
    let mut out = std::io::stdout().lock();
    // This only fails if the parent has exited, which also closes the input.
    if writeln!(out, "{line}").is_ok() {
        _ = out.flush();
    }
}

fn bench_store_config(data: PathBuf, peer: String, join: Vec<String>) -> StoreConfig {
    StoreConfig {
        data,
        info: NodeInfo { name: peer.clone(), peer, ..NodeInfo::default() },
        expect: join.len(),
        join,
        secret: Secret::new(std::env::var(CLUSTER_SECRET_VAR).unwrap_or_default()),
        certificates: Default::default(),
        limits: Limits::default(),
        node_timeout: Duration::from_secs(5),
        session_ttl: Duration::from_secs(120),
        presence_grace: Duration::from_secs(60),
        replace_after: Duration::from_secs(600),
        heartbeat: HEARTBEAT_INTERVAL,
        election: ELECTION_TIMEOUT,
        snapshot_every: ENTRIES_PER_SNAPSHOT,
        disk: Default::default(),
    }
}

/// Stands in for the server's player: resolves every ticket and delivers nothing.
async fn run_noop_player(mut feeds: Feeds) {
    while let Some(play) = feeds.plays.recv().await {
        if let Play::Commands(commands) = play {
            for (applied, ticket) in commands {
                ticket.resolve(Ok(&applied));
            }
        }
    }
}

/// `from` and `count` are a range of session numbers. `write` starts the `probe`, and `written` stops it.
async fn handle_bench_request(store: &Store, probe: &mut Option<WriteStallProbe>, line: &str) -> String {
    let mut words = line.split(' ');
    let verb = words.next().unwrap_or_default();
    let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
    match (verb, &numbers[..]) {
        ("status", []) => {
            let status = store.status();
            let leads = u64::from(status.leader == Some(status.node));
            let started = u64::from(status.started);
            format!("leads={leads} started={started} applied={}", status.applied)
        }
        ("hash", [index]) => format!("hash={}", store.hash_at(Some(*index)).map_or(0, |(_, hash)| hash as u64)),
        ("open", [from, count]) => load_generator::open_sessions(store, *from..from + count).await,
        ("lose", [from, count]) => load_generator::mark_sessions_lost(store, *from..from + count).await,
        ("resume", [from, count]) => load_generator::resume_sessions(store, *from..from + count).await,
        ("join", [from, count, proposers, ms]) => {
            load_generator::measure_join_load(store, *from..from + count, *proposers, Duration::from_millis(*ms))
                .await
                .to_string()
        }
        ("write", [session]) => {
            *probe = Some(WriteStallProbe::start(store.clone(), *session));
            String::new()
        }
        ("written", []) => match probe.take() {
            Some(probe) => probe.stop().await,
            None => String::new(),
        },
        ("transfer", []) => {
            store.transfer_leadership().await;
            String::new()
        }
        _ => format!("not understood: {line}"),
    }
}
