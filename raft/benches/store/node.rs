//! A store node as a child process: this binary again. It reads requests as lines on standard input, and responds to
//! each with one line.

use std::{
    io::{BufRead, Write},
    path::PathBuf,
    time::Duration,
};

use moim_raft::{
    Config, Feeds, Play, Secret, Store,
    command::{Limits, NodeInfo},
    limits::{ELECTION, HEARTBEAT},
};
use tokio::net::TcpListener;

use crate::load::{self, Writer};

/// Environment variables of a child: its data folder, the address at which to listen, and the secret of the cluster.
pub const DATA: &str = "MOIM_BENCH_DATA";
pub const LISTEN: &str = "MOIM_BENCH_LISTEN";
pub const SECRET: &str = "MOIM_BENCH_SECRET";

/// Number of entries after which a snapshot is due. It is smaller than in the server, so that a run has some snapshots.
const SNAPSHOT_EVERY: u64 = 20_000;

/// Runs until standard input ends.
pub fn main(data: PathBuf) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let listen = std::env::var(LISTEN).expect("an address to listen at");
    let listener = runtime.block_on(TcpListener::bind(listen)).expect("the address is free");
    say(&listener.local_addr().expect("it is bound").to_string());
    let mut lines = std::io::stdin().lock().lines();
    let mut line = move || lines.next().and_then(Result::ok);
    let Some(places) = line() else { return };
    let (peer, peers) = places.split_once(' ').expect("where it is for the others, and where they are");
    let config = config(data, peer.to_owned(), peers.split(',').map(str::to_owned).collect());
    let (store, feeds) = runtime.block_on(Store::open(config, listener)).expect("the store opens");
    runtime.spawn(play(feeds));
    let mut writer = None;
    while let Some(line) = line() {
        let answer = runtime.block_on(obey(&store, &mut writer, &line));
        say(&answer);
    }
    _ = runtime.block_on(store.close());
}

fn say(line: &str) {
    let mut out = std::io::stdout().lock();
    // This fails when the parent is gone, and then the input ends as well.
    _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

fn config(data: PathBuf, peer: String, join: Vec<String>) -> Config {
    Config {
        data,
        info: NodeInfo { name: peer.clone(), peer, ..NodeInfo::default() },
        expect: join.len(),
        join,
        secret: Secret::new(std::env::var(SECRET).unwrap_or_default()),
        certificates: Default::default(),
        limits: Limits::default(),
        node_timeout: Duration::from_secs(5),
        session_ttl: Duration::from_secs(120),
        presence_grace: Duration::from_secs(60),
        replace_after: Duration::from_secs(600),
        heartbeat: HEARTBEAT,
        election: ELECTION,
        snapshot_every: SNAPSHOT_EVERY,
        disk: Default::default(),
    }
}

/// A minimal player: it completes all tickets.
async fn play(mut feeds: Feeds) {
    while let Some(play) = feeds.plays.recv().await {
        if let Play::Commands(commands) = play {
            for (applied, ticket) in commands {
                ticket.answer(Ok(&applied));
            }
        }
    }
}

async fn obey(store: &Store, writer: &mut Option<Writer>, line: &str) -> String {
    let mut words = line.split(' ');
    let verb = words.next().unwrap_or_default();
    let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
    match (verb, &numbers[..]) {
        ("status", []) => {
            let status = store.status();
            let leads = u64::from(status.leader == Some(status.node));
            format!("leads={leads} started={} applied={}", u64::from(status.started), status.applied)
        }
        ("hash", [index]) => format!("hash={}", store.hash_at(Some(*index)).map_or(0, |(_, hash)| hash as u64)),
        ("open", [from, count]) => load::open(store, *from..from + count).await,
        ("lose", [from, count]) => load::lose(store, *from..from + count).await,
        ("resume", [from, count]) => load::resume(store, *from..from + count).await,
        ("join", [from, count, proposers, ms]) => {
            load::join(store, *from..from + count, *proposers, Duration::from_millis(*ms)).await.to_string()
        }
        ("write", [session]) => {
            *writer = Some(Writer::start(store.clone(), *session));
            String::new()
        }
        ("written", []) => match writer.take() {
            Some(writer) => writer.stop().await,
            None => String::new(),
        },
        ("transfer", []) => {
            store.hand_over().await;
            String::new()
        }
        _ => format!("not understood: {line}"),
    }
}
