//! A chat on plain socketioxide and Redis with the same events as moim, as a baseline for `moim bench`.
//!
//! It is what an application would build off the shelf: rooms live in each node's memory, broadcasts go through Redis,
//! and nothing is ordered, stored or recovered. Joins are also written to a Redis set before they are acknowledged, so
//! with `appendfsync always` they survive a restart, as in moim.
//!
//! `peer PORT REDIS_URL`

use std::{sync::Arc, time::SystemTime};

use redis::{AsyncCommands, aio::MultiplexedConnection};
use serde::Deserialize;
use serde_json::{json, value::RawValue};
use socketioxide::{
    SocketIo,
    adapter::Adapter,
    extract::{AckSender, Data, Extension, SocketRef},
};
use socketioxide_redis::{RedisAdapter, RedisAdapterCtr, drivers::redis::redis_client as redis};
use tokio::net::TcpListener;

#[derive(Clone)]
struct UserName(Arc<str>);

#[derive(Deserialize)]
struct AuthPayload {
    user: String,
}

#[derive(Deserialize)]
struct ChatMessage {
    room: String,
    text: Box<RawValue>,
}

fn on_redis_chat_connect<A: Adapter>(socket: SocketRef<A>, auth: AuthPayload, redis: MultiplexedConnection) {
    socket.extensions.insert(redis);
    socket.extensions.insert(UserName(auth.user.as_str().into()));
    socket.on("join", on_redis_chat_join::<A>);
    socket.on("leave", on_redis_chat_leave::<A>);
    socket.on("message", on_redis_chat_message::<A>);
    let ready = json!({ "user": auth.user, "sid": socket.id, "rooms": [], "recovered": false });
    socket.emit("ready", &ready).ok();
}

async fn on_redis_chat_join<A: Adapter>(
    socket: SocketRef<A>,
    Data(room): Data<String>,
    ack: AckSender<A>,
    Extension(mut redis): Extension<MultiplexedConnection>,
    Extension(user): Extension<UserName>,
) {
    socket.join(room.clone());
    let done: redis::RedisResult<()> = redis.sadd(format!("members:{room}"), &*user.0).await;
    ack.send(&json!({ "ok": done.is_ok(), "room": room })).ok();
}

async fn on_redis_chat_leave<A: Adapter>(
    socket: SocketRef<A>,
    Data(room): Data<String>,
    ack: AckSender<A>,
    Extension(mut redis): Extension<MultiplexedConnection>,
    Extension(user): Extension<UserName>,
) {
    socket.leave(room.clone());
    let done: redis::RedisResult<()> = redis.srem(format!("members:{room}"), &*user.0).await;
    ack.send(&json!({ "ok": done.is_ok(), "room": room })).ok();
}

async fn on_redis_chat_message<A: Adapter>(
    socket: SocketRef<A>,
    io: SocketIo<A>,
    Data(message): Data<ChatMessage>,
    ack: AckSender<A>,
    Extension(user): Extension<UserName>,
) {
    #[expect(clippy::disallowed_methods, reason = "dates a message")]
    let at = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
    let event = json!({ "room": message.room, "user": &*user.0, "text": message.text, "at": at });
    let sent = match io.of(socket.ns()) {
        Some(ns) => ns.to(message.room).emit("message", &event).await.is_ok(),
        None => false,
    };
    ack.send(&json!({ "ok": sent, "at": at })).ok();
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let port = args.next().ok_or("peer PORT REDIS_URL")?.parse()?;
    let url = args.next().ok_or("peer PORT REDIS_URL")?;
    let client = redis::Client::open(format!("{url}?protocol=resp3"))?;
    let adapter = RedisAdapterCtr::new_with_redis(&client).await?;
    let (layer, io) = SocketIo::builder().with_adapter::<RedisAdapter<_>>(adapter).build_layer();
    let redis = client.get_multiplexed_async_connection().await?;
    io.ns("/", async move |socket: SocketRef<_>, Data(auth): Data<AuthPayload>| {
        on_redis_chat_connect(socket, auth, redis.clone())
    })
    .await?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    // Without `TCP_NODELAY`, which moim also sets, the CONNECT reply and `ready` would be 41 ms apart.
    let listener = axum::serve::ListenerExt::tap_io(listener, |stream| _ = stream.set_nodelay(true));
    axum::serve(listener, axum::Router::<()>::new().layer(layer)).await?;
    Ok(())
}
