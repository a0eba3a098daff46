//! A server with all three kinds of namespace owner: the chat, Rust handlers and workers. The handlers mimic the chat's
//! `join` and `message` events, so that `tests/clients/session/session.test.mjs` can run the same clients against each.

use moim::{AckSender, Builder, Data, FullConfig, SocketRef};
use serde_json::{Value, json};

const NAMESPACE: &str = "/handlers";

fn main() -> Result<(), moim::Error> {
    Builder::from(FullConfig::from_env()?)
        .without_chat(NAMESPACE)
        .keep_events(NAMESPACE)
        .keep_connections(NAMESPACE)
        .event(NAMESPACE, "join", join_room)
        .event(NAMESPACE, "message", broadcast_message)
        .build()?
        .run_blocking()
}

async fn join_room(socket: SocketRef, Data(request): Data<Value>, ack: AckSender) {
    socket.join(room_of(&request));
    ack.send(&json!({ "ok": true })).ok();
}

async fn broadcast_message(socket: SocketRef, Data(message): Data<Value>, ack: AckSender) {
    let sent = socket.within(room_of(&message)).emit("message", &message).await;
    ack.send(&json!({ "ok": sent.is_ok() })).ok();
}

fn room_of(request: &Value) -> String {
    request["room"].as_str().unwrap_or_default().to_owned()
}
