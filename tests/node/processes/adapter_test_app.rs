//! The application handlers that the child processes run. Each event exercises one adapter operation for `adapter.rs`.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use futures_util::StreamExt;
use moim::{
    adapter::{AckSender, SocketIo, SocketRef, public_sid},
    handlers::Handlers,
};
use serde_json::json;
use socketioxide::{extract::Data, socket::Sid};

pub const ADAPTER_NAMESPACE: &str = "/adapter";

pub fn adapter_test_handlers() -> Handlers {
    Handlers::default().on_connect(ADAPTER_NAMESPACE, async |socket: SocketRef| {
        socket.join(["room1", "room2", "room4", "room5"]);
        register_broadcast_handlers(&socket);
        register_targeting_handlers(&socket);
        register_ack_handlers(&socket);
        register_all_sockets_handlers(&socket);
        register_remote_socket_handlers(&socket);
    })
}

fn greeting_text(socket: &SocketRef) -> String {
    format!("hello from {}", public_sid(socket).unwrap())
}

fn namespace_operators(io: &SocketIo) -> socketioxide::operators::BroadcastOperators<moim::adapter::PeerAdapter> {
    io.of(ADAPTER_NAMESPACE).unwrap()
}

fn register_broadcast_handlers(socket: &SocketRef) {
    socket.on("broadcast", async |io: SocketIo, socket: SocketRef, ack: AckSender| {
        namespace_operators(&io).emit("broadcast", &greeting_text(&socket)).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("volatile_broadcast", async |io: SocketIo, socket: SocketRef, ack: AckSender| {
        namespace_operators(&io).volatile().emit("volatile_broadcast", &greeting_text(&socket)).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("emit_text", async |io: SocketIo, Data::<String>(text), ack: AckSender| {
        let sent = namespace_operators(&io).emit("text", &json!({ "text": text })).await;
        ack.send(&sent.is_ok()).unwrap();
    });
    socket.on("emit_binary", async |io: SocketIo, ack: AckSender| {
        namespace_operators(&io).emit("binary", &bytes::Bytes::from_static(&[1, 2, 3])).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("fence", async |io: SocketIo, ack: AckSender| {
        namespace_operators(&io).emit("fence", &1).await.unwrap();
        ack.send(&()).unwrap();
    });
}

fn register_targeting_handlers(socket: &SocketRef) {
    socket.on("enter", async |socket: SocketRef, Data::<String>(room), ack: AckSender| {
        socket.join(room);
        ack.send(&()).unwrap();
    });
    socket.on("to_all_but_me", async |socket: SocketRef, ack: AckSender| {
        socket.broadcast().emit("to_all_but_me", &1).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("to_room", async |socket: SocketRef, Data::<Vec<String>>(rooms), ack: AckSender| {
        socket.to(rooms).emit("to_room", &1).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("within_room", async |socket: SocketRef, Data::<Vec<String>>(rooms), ack: AckSender| {
        socket.within(rooms).emit("within_room", &1).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("except_rooms", async |io: SocketIo, Data::<Vec<String>>(rooms), ack: AckSender| {
        namespace_operators(&io).except(rooms).emit("except_rooms", &1).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("local", async |io: SocketIo, ack: AckSender| {
        namespace_operators(&io).local().emit("local", &1).await.unwrap();
        ack.send(&()).unwrap();
    });
}

fn register_ack_handlers(socket: &SocketRef) {
    socket.on("broadcast_with_ack", async |io: SocketIo, ack: AckSender| {
        let acks = namespace_operators(&io).emit_with_ack::<_, String>("broadcast_with_ack", &1).await.unwrap();
        let acks: Vec<String> = acks.filter_map(async |(_, ack)| ack.ok()).collect().await;
        ack.send(&acks).unwrap();
    });
    socket.on("who_acks", async |io: SocketIo, ack: AckSender| {
        let acks = namespace_operators(&io).emit_with_ack::<_, String>("who_acks", &1).await.unwrap();
        let sids: Vec<Sid> = acks.map(|(sid, _)| sid).collect().await;
        ack.send(&sids).unwrap();
    });
    // The sender is also told of each ack as it arrives.
    socket.on("acks_within", async |io: SocketIo, me: SocketRef, Data::<u64>(ms), ack: AckSender| {
        let operators = namespace_operators(&io).timeout(Duration::from_millis(ms));
        let acks = operators.emit_with_ack::<_, String>("acks_within", &1).await.unwrap();
        let describe =
            |ack: Result<String, socketioxide::AckError>| ack.map_or_else(|e| e.to_string(), |_| "ok".to_owned());
        let acks: BTreeMap<String, String> = acks
            .inspect(|(sid, _)| _ = me.emit("acked", &json!({ "by": sid.to_string() })))
            .map(|(sid, ack)| (sid.to_string(), describe(ack)))
            .collect()
            .await;
        ack.send(&acks).unwrap();
    });
}

fn register_all_sockets_handlers(socket: &SocketRef) {
    socket.on("fetch_sockets", async |io: SocketIo, ack: AckSender| {
        let sockets = namespace_operators(&io).broadcast().fetch_sockets().await.unwrap();
        let sids: Vec<Sid> = sockets.into_iter().map(|socket| socket.into_data().id).collect();
        ack.send(&sids).unwrap();
    });
    socket.on("rooms", async |io: SocketIo, ack: AckSender| {
        ack.send(&namespace_operators(&io).broadcast().rooms().await.unwrap()).unwrap();
    });
    socket.on("own_rooms", async |socket: SocketRef, ack: AckSender| ack.send(&socket.rooms()).unwrap());
    socket.on("join_room", async |io: SocketIo, ack: AckSender| {
        namespace_operators(&io).broadcast().join("room7").await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("leave_room", async |io: SocketIo, ack: AckSender| {
        namespace_operators(&io).broadcast().leave("room4").await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("disconnect_socket", async |io: SocketIo| {
        namespace_operators(&io).broadcast().disconnect().await.unwrap();
    });
}

type PeerRemoteSocket = socketioxide::socket::RemoteSocket<moim::adapter::PeerAdapter>;

/// A remote socket that one handler stores for another.
static KEPT_REMOTE_SOCKET: Mutex<Option<PeerRemoteSocket>> = Mutex::new(None);

async fn fetch_remote_socket(io: &SocketIo, id: Sid) -> PeerRemoteSocket {
    let mut sockets = namespace_operators(io).to(id).fetch_sockets().await.unwrap();
    assert_eq!(sockets.len(), 1);
    sockets.remove(0)
}

fn register_remote_socket_handlers(socket: &SocketRef) {
    socket.on("emit_from_remote_sock", async |io: SocketIo, me: SocketRef, Data::<Sid>(id), ack: AckSender| {
        fetch_remote_socket(&io, id).await.emit("emit", &greeting_text(&me)).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("emit_with_ack_from_remote_sock", async |io: SocketIo, Data::<Sid>(id), ack: AckSender| {
        let remote = fetch_remote_socket(&io, id).await;
        let pending_ack = remote.emit_with_ack("with_ack", &1).await.unwrap();
        let response: String = pending_ack.await.unwrap();
        ack.send(&response).unwrap();
    });
    socket.on("join_room_from_remote_sock", async |io: SocketIo, me: SocketRef, Data::<Sid>(id), ack: AckSender| {
        fetch_remote_socket(&io, id).await.join(greeting_text(&me)).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("leave_room_from_remote_sock", async |io: SocketIo, Data::<Vec<String>>(args), ack: AckSender| {
        let [id, room] = args.try_into().expect("a sid and a room");
        fetch_remote_socket(&io, id.parse().unwrap()).await.leave(room).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("get_rooms_remote_sock", async |io: SocketIo, Data::<Sid>(id), ack: AckSender| {
        ack.send(&fetch_remote_socket(&io, id).await.rooms().await.unwrap()).unwrap();
    });
    socket.on("keep_remote_sock", async |io: SocketIo, Data::<Sid>(id), ack: AckSender| {
        *KEPT_REMOTE_SOCKET.lock().unwrap() = Some(fetch_remote_socket(&io, id).await);
        ack.send(&()).unwrap();
    });
    socket.on("emit_to_kept_sock", async |me: SocketRef, ack: AckSender| {
        let kept = KEPT_REMOTE_SOCKET.lock().unwrap().clone().unwrap();
        kept.emit("kept", &greeting_text(&me)).await.unwrap();
        ack.send(&()).unwrap();
    });
    socket.on("disconnect_remote_sock", async |io: SocketIo, Data::<Sid>(id), ack: AckSender| {
        fetch_remote_socket(&io, id).await.disconnect().await.unwrap();
        ack.send(&()).unwrap();
    });
}
