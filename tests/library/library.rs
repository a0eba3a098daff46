//! A game server that uses every feature of application handlers. `tests/clients/library.test.mjs` runs three instances
//! with stock clients.
//!
//! Each table is a namespace, such as `/table/red`. The chat also runs there, so players can `join` rooms and send a
//! `message`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use moim::{
    AckSender, Builder, Cluster, Data, Event, FullConfig, Handlers, Handshake, Refusal, SessionEnd, Sid, SocketIo,
    SocketRef, State, Verdict,
};
use serde::Deserialize;
use serde_json::json;
use tokio::time::sleep;

const TABLE_NAMESPACE: &str = "/table/{name}";
/// The room that announces players who have left permanently.
const DEPARTURES_ROOM: &str = "door";

/// Number of players on this node.
type PlayerCount = Arc<AtomicUsize>;

#[derive(Deserialize)]
struct Auth {
    ticket: String,
}

#[derive(Deserialize)]
struct Whisper {
    to: Sid,
    text: String,
}

#[tokio::main]
async fn main() -> Result<(), moim::Error> {
    let players = PlayerCount::default();
    let ticket_checks = Arc::new(AtomicUsize::new(0));
    let handlers = Handlers::default();
    let cluster = handlers.cluster();
    let handlers = handlers
        .state(players.clone())
        .admit(TABLE_NAMESPACE, move |client| check_ticket(client, ticket_checks.fetch_add(1, Relaxed)))
        .on(TABLE_NAMESPACE, on_connect)
        .middleware(TABLE_NAMESPACE, validate_event)
        .middleware_with_verdict(TABLE_NAMESPACE, roll_dice)
        .event(TABLE_NAMESPACE, "move", echo_move)
        .event(TABLE_NAMESPACE, "whisper", send_whisper)
        .event(TABLE_NAMESPACE, "count", count_players)
        .on_server_side("players", move |(): ()| std::future::ready(players.load(Relaxed)))
        .on_session_end(TABLE_NAMESPACE, move |end| announce_departure(cluster.clone(), end));
    Builder::from(FullConfig::from_env()?).handlers(handlers).build()?.run().await
}

/// Admits clients that have a ticket. Every third check fails as if the ticket service were down, and the client
/// retries automatically.
async fn check_ticket(client: Handshake, check_number: usize) -> Result<(), Refusal> {
    if check_number.is_multiple_of(3) {
        return Err(Refusal::ForNow);
    }
    match client.auth::<Auth>() {
        Ok(auth) if auth.ticket == "stolen" => Err("this ticket was stolen".into()),
        Ok(_) => Ok(()),
        Err(_) => Err("a player needs a ticket".into()),
    }
}

async fn on_connect(socket: SocketRef, State(players): State<PlayerCount>) {
    // Simulates a lookup. Events that the client sends meanwhile are handled afterwards.
    sleep(Duration::from_millis(20)).await;
    players.fetch_add(1, Relaxed);
    socket.on_disconnect(async |State(players): State<PlayerCount>| _ = players.fetch_sub(1, Relaxed));
}

async fn validate_event(_: SocketRef, event: Event) -> Result<(), &'static str> {
    match event.name.as_str() {
        "move" if event.data::<u32>().is_err() => Err("a move is a number"),
        _ => Ok(()),
    }
}

/// Replaces the message `/roll` with a number that differs each time the middleware runs, and `/number`
/// with a text that is not a string.
async fn roll_dice(_: SocketRef, event: Event) -> Result<Verdict, &'static str> {
    static ROLLS: AtomicUsize = AtomicUsize::new(1);
    let mut message: serde_json::Value = event.data().unwrap_or_default();
    message["text"] = match message["text"].as_str() {
        Some("/roll") => ROLLS.fetch_add(1, Relaxed).to_string().into(),
        Some("/number") => 4.into(),
        _ => return Ok(Verdict::Allowed),
    };
    Ok(Verdict::Changed(message))
}

/// The shape of the arguments depends on the move's number.
async fn echo_move(socket: SocketRef, Data(n): Data<u32>) {
    let sent = match n % 4 {
        0 => socket.emit("moved", &(n, "north")),
        1 => socket.emit("moved", &(n, Bytes::from_static(b"map"))),
        2 => socket.emit("moved", &n),
        _ => socket.emit("moved", &n).and_then(|()| socket.emit("turn", &[(); 0])),
    };
    // An error means that the client is gone. It misses whatever is emitted while it is away.
    sent.ok();
}

async fn send_whisper(socket: SocketRef, io: SocketIo, Data(whisper): Data<Whisper>, ack: AckSender) {
    let Some(table) = io.of(socket.ns()) else { return };
    let sent = table.to(whisper.to).emit("whisper", &json!({ "from": socket.id, "text": whisper.text })).await;
    ack.send(&json!({ "ok": sent.is_ok() })).ok();
}

/// Counts the players across all nodes, each of which knows only its own.
async fn count_players(io: SocketIo, State(players): State<PlayerCount>, ack: AckSender) {
    let response = match io.server_side_emit::<usize>("players", &()).await {
        Ok(others) => {
            json!({ "ok": true, "here": players.load(Relaxed), "others": others.answers, "missing": others.missing })
        }
        Err(why) => json!(why),
    };
    ack.send(&response).ok();
}

/// Notifies a table that a player has left permanently. If this node dies meanwhile, another one runs the handler
/// again. The publish is idempotent, because both use the session's id as the message id (`mid`).
async fn announce_departure(cluster: Cluster, end: SessionEnd) {
    println!("the session {} of {} has ended: {:?}", end.id, end.user, end.reason);
    // Gives the test time to stop this node.
    if end.user == "slow" {
        sleep(Duration::from_secs(2)).await;
    }
    let message = json!({ "text": end.user, "why": format!("{:?}", end.reason), "mid": end.id });
    while let Err(why) = cluster.namespace(&end.namespace).publish(DEPARTURES_ROOM, &message).await {
        if !why.retry {
            return eprintln!("cannot announce that {} has left: {why}", end.user);
        }
    }
}
