//! Handlers as applications wrote them for the first release. The main point is that they still compile, so each helper
//! below exercises a type or signature of that release.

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

type SocketsBySid = Arc<Mutex<HashMap<Sid, SocketRef>>>;

/// Application state that stores the server's handle.
#[derive(Clone, Debug)]
struct AppStateWithServerHandle {
    io: SocketIo,
}

fn named_namespace_operators(io: &SocketIo) -> BroadcastOperators<PeerAdapter> {
    io.of("/named").expect("it is served")
}

fn namespace_count(io: &socketioxide::SocketIo<PeerAdapter>) -> usize {
    io.nsps().len()
}

fn join_room_on_any_adapter<A: Adapter>(socket: &extract::SocketRef<A>, room: &'static str) {
    socket.join(room);
}

fn is_socket_connected<A: Adapter>(socket: &Socket<A>) -> bool {
    socket.connected()
}

fn public_sid_of_socket(socket: &SocketRef) -> Sid {
    public_sid(socket).expect("it has a session")
}

async fn on_named_namespace_connect(socket: SocketRef) {
    join_room_on_any_adapter(&socket, "table");
    socket.on("tell", async |io: SocketIo, socket: SocketRef, Data::<String>(text)| {
        let main: Vec<SocketRef> = io.to("hall").sockets();
        assert!(main.is_empty() && io.get_socket(socket.id).is_none(), "these are of another namespace");
        let app = AppStateWithServerHandle { io };
        assert!(is_socket_connected(&socket) && namespace_count(&app.io) > 0);
        named_namespace_operators(&app.io)
            .within("table")
            .emit("told", &(public_sid_of_socket(&socket), text))
            .await
            .expect("sent");
    });
    socket.on_disconnect(async |socket: SocketRef, _: DisconnectReason| _ = public_sid_of_socket(&socket));
}

/// A handler that also runs on plain socketioxide.
async fn on_connect_with_any_adapter<A: Adapter>(socket: extract::SocketRef<A>) {
    socket.on("add", async |Data::<(i32, i32)>((a, b)), ack: extract::AckSender<A>| {
        ack.send(&(a + b)).expect("connected");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn handlers_of_the_first_release_compile_and_run() {
    let sockets = SocketsBySid::default();
    let sockets_for_handler = sockets.clone();
    let handlers = Handlers::default()
        .on_connect("/named", on_named_namespace_connect)
        .on_connect("/untyped", |socket| async move {
            socket.on("ask", async |ack: AckSender| ack.send(&json!({ "ok": true })).expect("connected"));
        })
        .on_connect("/kept", move |socket| {
            sockets_for_handler.lock().expect("no panic").insert(public_sid_of_socket(&socket), socket);
            std::future::ready(())
        })
        .on("/generic", on_connect_with_any_adapter);
    let node = NodeWithAppHandlers::start(handlers).await;
    let mut ws = node.open_websocket().await;

    // Wait for `ready`, because a generic handler misses events that arrive before it has registered them.
    send_packet(&mut ws, "40/generic,").await;
    wait_for_packet(&mut ws, r#"42/generic,["ready""#).await;
    for ns in ["/named", "/untyped"] {
        send_packet(&mut ws, &format!("40{ns},")).await;
    }
    send_packet(&mut ws, r#"42/untyped,1["ask"]"#).await;
    assert_eq!(wait_for_packet(&mut ws, "43/untyped,").await, r#"43/untyped,1[{"ok":true}]"#);
    send_packet(&mut ws, r#"42/generic,2["add",3,4]"#).await;
    assert_eq!(wait_for_packet(&mut ws, "43/generic,").await, "43/generic,2[7]");
    send_packet(&mut ws, r#"42/named,["tell","hello"]"#).await;
    assert!(wait_for_packet(&mut ws, r#"42/named,["told""#).await.ends_with(r#","hello"]"#));

    send_packet(&mut ws, "40/kept,").await;
    wait_for_packet(&mut ws, r#"42/kept,["ready""#).await;
    for (id, socket) in &*sockets.lock().expect("no panic") {
        socket.emit("you", &json!({ "id": id })).expect("connected");
    }
    wait_for_packet(&mut ws, r#"42/kept,["you""#).await;
}
