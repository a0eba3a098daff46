//! A Rust port of `tests/clients/library/parity/app.mjs`, a Socket.IO app for Node.js.
//! `tests/clients/library/parity.test.mjs` runs the same clients against both. It also checks that both contain the
//! snippets under "API equivalents" in `src/docs/extend/rust-handlers.md` verbatim, so keep their names.
//!
//! The `/work` namespace and route exist only here: `tests/clients/library/application_work.test.mjs` stops the node
//! while they run.

use std::{collections::BTreeSet, env, path::PathBuf, sync::Arc, time::Duration};

use moim::{
    AckSender, Bytes, Cluster, Config, Data, DisconnectReason, Event, Extension, Handlers, Handshake, Refusal, Server,
    SocketIo, SocketRef, State, StreamExt,
    axum::{Router, extract::Path, routing::get},
    serde_json::{Value, json},
};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::{net::TcpListener, time::sleep};

const LIMIT: Duration = Duration::from_secs(60);

type OnlineSids = Arc<Mutex<BTreeSet<String>>>;

#[derive(Deserialize)]
struct Login {
    token: String,
}

#[derive(Deserialize)]
struct Move {
    from: String,
    to: String,
}

#[derive(Clone)]
struct Account(String);

#[tokio::main]
async fn main() -> Result<(), moim::Error> {
    println!("the program starts");
    let mut config = Config::from_env()?;
    config.limits.packet = Some(2_000_000);
    let address = config.client;
    let modules = Handlers::default()
        .admit("/", is_not_banned)
        .on("/", register_emit_events)
        .on("/", register_room_events)
        .on("/", track_presence)
        .on("/game", async |socket: SocketRef| _ = socket.emit("welcome", socket.ns()))
        .on("/table/{name}", async |socket: SocketRef| _ = socket.emit("welcome", socket.ns()))
        .admit("/table/{name}", log_in)
        .on("/table/vip", async |socket: SocketRef| _ = socket.emit("champagne", &1))
        .on("/work", register_work_events);
    let server = Server::builder(config).state(OnlineSids::default()).without_chat("/").admit("/", log_in);
    let server = server.middleware("/", judge).handlers(modules);
    let server = match env::var("KEEP").as_deref() {
        Ok("events") => server.keep_events("/"),
        Ok("connections") => server.keep_connections("/"),
        _ => server,
    };
    let server = server.build()?;
    let app = routes(server.cluster());
    server.serve(TcpListener::bind(address).await?, app).await
}

fn routes(cluster: Cluster) -> Router {
    let announce = async move || {
        if let Ok(io) = cluster.io().await {
            io.emit("announcement", &1).await.ok();
        }
    };
    let work = async |Path(name): Path<String>| {
        run_job(&name).await;
        name.repeat(1 << 20)
    };
    Router::new().route("/announce", get(announce)).route("/work/{name}", get(work))
}

async fn log_in(client: Handshake) -> Result<(), Refusal> {
    let Some(user) = client.auth::<Login>().ok().and_then(|login| Some(login.token.strip_prefix("t-")?.to_owned()))
    else {
        return Err(client.refusal("not authorized", json!({ "login": "/login" })));
    };
    client.set_data("user", user.clone());
    client.extensions().insert(Account(format!("{user} at {} in {}", client.address, client.ns())));
    client.set_user(user);
    Ok(())
}

async fn is_not_banned(client: Handshake) -> Result<(), Refusal> {
    if client.user == "mallory" { Err("banned".into()) } else { Ok(()) }
}

async fn judge(_: SocketRef, event: Event) -> Result<(), &'static str> {
    if event.name == "forbidden" { Err("no such thing") } else { Ok(()) }
}

async fn register_emit_events(socket: SocketRef) {
    socket.on("handshake", async |socket: SocketRef, Extension(Account(account)), ack: AckSender| {
        let token = socket.auth::<Login>().map(|login| login.token).ok();
        let cookie = socket.req_parts().headers.get("cookie").and_then(|cookie| cookie.to_str().ok());
        let query = socket.req_parts().uri.query();
        let lang = query.and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("lang=")));
        ack.send(&(account, token, cookie, lang, socket.address())).ok();
    });
    socket.on("move", async |Data::<(String, Option<String>)>((from, to)), ack: AckSender| _ = ack.send(&(from, to)));
    socket.on("step", async |Data(Move { from, to }), ack: AckSender| _ = ack.send(&(from, to)));
    socket.on("picture", async |Data::<Bytes>(picture), socket: SocketRef| {
        socket.broadcast().emit("picture", &picture).await.ok();
    });
    socket.on("shapes", async |socket: SocketRef, ack: AckSender| {
        socket.emit("moved", &("e2", "e4")).ok();
        socket.emit("moves", &vec!["e2", "e4"]).ok();
        socket.emit("start", &[(); 0]).ok();
        socket.emit("state", &json!({ "round": 1 })).ok();
        ack.send(&[(); 0]).ok();
    });
    socket.on("ask me", async |socket: SocketRef, ack: AckSender| _ = ack.send(&request_ack(&socket).await.ok()));
    socket.on("ask all", async |io: SocketIo, ack: AckSender| {
        let Ok(acks) = io.timeout(LIMIT).emit_with_ack::<_, String>("ask", &1).await else { return };
        let acks: BTreeSet<_> = acks.map(|(_, result)| result.ok()).collect().await;
        ack.send(&acks).ok();
    });
    socket.on("cursor", async |socket: SocketRef| _ = socket.broadcast().volatile().emit("cursor", &1).await);
    socket.on("to game", async |io: SocketIo| {
        if let Some(game) = io.of("/game") {
            game.emit("news", &1).await.ok();
        }
    });
    socket.on("mark", async |io: SocketIo, Data::<u32>(n)| _ = io.emit("mark", &n).await);
    socket.on("forbidden", async |socket: SocketRef| _ = socket.emit("leaked", &1));
    socket.on("twice", async |socket: SocketRef| _ = socket.emit("first", &1));
    socket.on_fallback(async |socket: SocketRef, event: Event| _ = socket.emit("any", &(&event.name, event.args())));
}

async fn request_ack(socket: &SocketRef) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    Ok(socket.timeout(LIMIT).emit_with_ack::<_, String>("ask", &1)?.await?)
}

async fn register_room_events(socket: SocketRef) {
    // `register_emit_events` also registers `twice` and a fallback. Both registrations must run.
    socket.on("twice", async |socket: SocketRef| _ = socket.emit("second", &1));
    socket.on_fallback(async |socket: SocketRef| _ = socket.emit("any again", &1));
    socket.on("join", async |socket: SocketRef, Data::<String>(room), ack: AckSender| {
        socket.join(room);
        ack.send(&true).ok();
    });
    socket.on("leave", async |socket: SocketRef, Data::<String>(room), ack: AckSender| {
        socket.leave(room);
        ack.send(&true).ok();
    });
    socket.on("team", async |socket: SocketRef, Data::<String>(team), ack: AckSender| {
        socket.set_data("team", team);
        ack.send(&true).ok();
    });
    socket.on("me", async |socket: SocketRef, ack: AckSender| {
        ack.send(&(socket.user(), socket.data::<String>("team"), joined_rooms(&socket), socket.recovered())).ok();
    });
    socket.on("say", async |socket: SocketRef, Data::<(String, Value)>((room, text))| {
        socket.to(room).emit("said", &text).await.ok();
    });
    socket.on("shout", async |io: SocketIo, Data::<(String, Value)>((room, text)), ack: AckSender| {
        io.within(room).except("away").emit("said", &text).await.ok();
        ack.send(&true).ok();
    });
    socket.on("who", async |io: SocketIo, Data::<String>(room), ack: AckSender| {
        let all = io.within(room).fetch_sockets_with_data().await.unwrap_or_default();
        let all =
            all.iter().map(|other| (other.data::<String>("user"), other.data::<String>("team"), other.rooms.len()));
        ack.send(&all.collect::<BTreeSet<_>>()).ok();
    });
    socket.on("gather", async |io: SocketIo, Data::<String>(room), ack: AckSender| {
        ack.send(&io.within(room).join("hall").await.is_ok()).ok();
    });
    socket.on("scatter", async |io: SocketIo, Data::<String>(room), ack: AckSender| {
        ack.send(&io.within(room).leave("hall").await.is_ok()).ok();
    });
    socket.on("kick", async |io: SocketIo, Data::<String>(room)| _ = io.within(room).disconnect().await);
    socket.on_disconnect(async |socket: SocketRef, reason: DisconnectReason| {
        let is_kicked = reason == DisconnectReason::ServerNSDisconnect;
        socket.to("watchers").emit("disconnected", &(socket.user(), is_kicked)).await.ok();
    });
    socket.on_disconnecting(async |socket: SocketRef| {
        socket.to("watchers").emit("leaving", &(socket.user(), joined_rooms(&socket))).await.ok();
    });
}

fn joined_rooms(socket: &SocketRef) -> BTreeSet<String> {
    socket.rooms().into_iter().filter(|room| room != socket.id.as_str()).map(String::from).collect()
}

async fn track_presence(socket: SocketRef, State(online): State<OnlineSids>) {
    online.lock().insert(socket.id.to_string());
    socket.emit("welcome", socket.user()).ok();
    socket.on("online", async |socket: SocketRef, State(online): State<OnlineSids>, ack: AckSender| {
        ack.send(&online.lock().contains(socket.id.as_str())).ok();
    });
    socket.on_disconnect(async |socket: SocketRef, State(online): State<OnlineSids>| {
        online.lock().remove(socket.id.as_str());
        socket.to("watchers").emit("offline", socket.user()).await.ok();
    });
}

async fn register_work_events(socket: SocketRef) {
    socket.on("work", async |Data::<String>(name), ack: AckSender| {
        run_job(&name).await;
        ack.send(&name).ok();
    });
    socket.on("ask from a task", async |socket: SocketRef| {
        tokio::spawn(async move { println!("the task got {:?}", request_ack(&socket).await.ok()) });
    });
    socket.on("work at the end", async |socket: SocketRef, Data::<String>(name), ack: AckSender| {
        socket.on_disconnect(async move || run_job(&name).await);
        ack.send(&true).ok();
    });
    socket.on("tick", async |cluster: Cluster| cluster.stopping().await);
}

/// Runs until the test creates a file with this name next to the data directory.
async fn run_job(name: &str) {
    println!("{name} begins");
    let file = PathBuf::from(env::var_os("MOIM_DATA").unwrap_or_default()).with_file_name(name);
    while !file.exists() {
        sleep(Duration::from_millis(10)).await;
    }
    println!("{name} is done");
}
