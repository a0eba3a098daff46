//! Handlers as applications wrote them for the first release. The main check is that they still compile.

use std::collections::HashMap;

use moim::{
    adapter::{AckSender, PeerAdapter, SocketIo, SocketRef, public_sid},
    handlers::Handlers,
};
use serde_json::json;
use socketioxide::{
    adapter::Adapter,
    extract::{self, Data},
    operators::BroadcastOperators,
    socket::{DisconnectReason, Sid, Socket},
};

use super::*;

type Kept = Arc<Mutex<HashMap<Sid, SocketRef>>>;

/// Application state in which a handler stores the server's handle.
#[derive(Clone, Debug)]
struct App {
    io: SocketIo,
}

fn all(io: &SocketIo) -> BroadcastOperators<PeerAdapter> {
    io.of("/named").expect("it is served")
}

fn everywhere(io: &socketioxide::SocketIo<PeerAdapter>) -> usize {
    io.nsps().len()
}

fn enter<A: Adapter>(socket: &extract::SocketRef<A>, room: &'static str) {
    socket.join(room);
}

fn is_connected<A: Adapter>(socket: &Socket<A>) -> bool {
    socket.connected()
}

fn name(socket: &SocketRef) -> Sid {
    public_sid(socket).expect("it has a session")
}

async fn named(socket: SocketRef) {
    enter(&socket, "table");
    socket.on("tell", async |io: SocketIo, socket: SocketRef, Data::<String>(text)| {
        let main: Vec<SocketRef> = io.to("hall").sockets();
        assert!(main.is_empty() && io.get_socket(socket.id).is_none(), "these are of another namespace");
        let app = App { io };
        assert!(is_connected(&socket) && everywhere(&app.io) > 0);
        all(&app.io).within("table").emit("told", &(name(&socket), text)).await.expect("sent");
    });
    socket.on_disconnect(async |socket: SocketRef, _: DisconnectReason| _ = name(&socket));
}

/// A function that also runs on plain socketioxide.
async fn generic<A: Adapter>(socket: extract::SocketRef<A>) {
    socket.on("add", async |Data::<(i32, i32)>((a, b)), ack: extract::AckSender<A>| {
        ack.send(&(a + b)).expect("connected");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_of_the_first_release_compile_and_run() {
    let kept = Kept::default();
    let keeps = kept.clone();
    let handlers = Handlers::default()
        .on_connect("/named", named)
        .on_connect("/untyped", |socket| async move {
            socket.on("ask", async |ack: AckSender| ack.send(&json!({ "ok": true })).expect("connected"));
        })
        .on_connect("/kept", move |socket| {
            keeps.lock().expect("no panic").insert(name(&socket), socket);
            std::future::ready(())
        })
        .on("/generic", generic);
    let node = Node::start(handlers).await;
    let mut ws = node.websocket().await;
    // The events of a generic function are not found before it has registered them.
    send(&mut ws, "40/generic,").await;
    heard(&mut ws, r#"42/generic,["ready""#).await;
    for ns in ["/named", "/untyped"] {
        send(&mut ws, &format!("40{ns},")).await;
    }
    send(&mut ws, r#"42/untyped,1["ask"]"#).await;
    assert_eq!(heard(&mut ws, "43/untyped,").await, r#"43/untyped,1[{"ok":true}]"#);
    send(&mut ws, r#"42/generic,2["add",3,4]"#).await;
    assert_eq!(heard(&mut ws, "43/generic,").await, "43/generic,2[7]");
    send(&mut ws, r#"42/named,["tell","hello"]"#).await;
    assert!(heard(&mut ws, r#"42/named,["told""#).await.ends_with(r#","hello"]"#));
    send(&mut ws, "40/kept,").await;
    heard(&mut ws, r#"42/kept,["ready""#).await;
    for (id, socket) in &*kept.lock().expect("no panic") {
        socket.emit("you", &json!({ "id": id })).expect("connected");
    }
    heard(&mut ws, r#"42/kept,["you""#).await;
}
