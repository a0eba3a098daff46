//! Private messaging: a list of users, and one-to-one messages that are stored while the recipient is offline.
//!
//! This is Socket.IO's "private messaging" example without its stores or Redis, because the chat provides the sessions,
//! users and messages. Start it with `MOIM_AUTH=open cargo run --example private_messages`, then connect a stock
//! client:
//!
//! ```js
//! const ada = io("http://127.0.0.1:3000", { auth: { user: "ada" } });
//! ada.on("users", (users) => {});            // [{ user: "bob", online: true, messages: [] }]
//! ada.on("joined", ({ user }) => {});        // a new user; `offline` and `online` tell who goes and comes back
//! ada.on("message", ({ user, text }) => {}); // a private message, also one's own
//! ada.emit("private message", { to: "bob", text: "hi", mid: crypto.randomUUID() }, console.log);
//! // { ok: true, id: … }
//! ```

use moim::{
    AckSender, Builder, CallError, Data, Event, FullConfig, Handlers, Namespace, SocketRef, handlers::Published,
};
use serde::Deserialize;
use serde_json::json;

/// The room that tells all users when others come and go. Nobody writes to it.
const PRESENCE_ROOM: &str = "everybody";

#[derive(Deserialize)]
struct PrivateMessage {
    to: String,
    text: String,
    /// An id chosen by the client. A message that is resent with the same id appears only once.
    mid: Option<String>,
}

#[tokio::main]
async fn main() -> Result<(), moim::Error> {
    let handlers = Handlers::default().on("/", on_connect).middleware("/", filter_event).event(
        "/",
        "private message",
        on_private_message,
    );
    let server = Builder::from(FullConfig::from_env()?).handlers(handlers).build()?;
    println!("Users connect to http://{}", server.addresses().client);
    server.run().await
}

/// Sends the list of users, each with the messages exchanged so far.
async fn on_connect(socket: SocketRef, chat: Namespace) {
    let me = socket.user();
    if let Err(why) = chat.join(me, PRESENCE_ROOM).await {
        eprintln!("{me} does not see who comes and goes: {why}");
    }
    let others = chat.members(PRESENCE_ROOM).into_iter().filter(|other| other.user != me);
    let users = others.map(|other| {
        let messages = chat.history(&room_name(me, &other.user), None, 100);
        json!({ "user": other.user, "online": other.online, "messages": messages })
    });
    socket.emit("users", &[users.collect::<Vec<_>>()]).ok();
}

/// Rejects the chat's built-in events: with `join`, everybody could read everybody's messages.
async fn filter_event(_: SocketRef, event: Event) -> Result<(), &'static str> {
    match event.name.as_str() {
        "private message" => Ok(()),
        _ => Err("this server only takes private messages"),
    }
}

async fn on_private_message(socket: SocketRef, chat: Namespace, Data(private): Data<PrivateMessage>, ack: AckSender) {
    let sent = match send(socket.user(), &chat, private).await {
        Ok(published) => ack.send(&published),
        Err(why) => ack.send(&why),
    };
    // An error means that the client is gone.
    sent.ok();
}

/// Publishes a message in the two users' room. All of their tabs receive it, and an offline user receives it later.
async fn send(
    from: &str,
    chat: &Namespace,
    PrivateMessage { to, text, mid }: PrivateMessage,
) -> Result<Published, CallError> {
    let room = room_name(from, &to);
    for user in [from, &to] {
        chat.join(user, &room).await?;
    }
    chat.publish_as(from, &room, &json!({ "text": text, "mid": mid })).await
}

/// The name of the room that two users share, whichever order they are given in.
fn room_name(one: &str, other: &str) -> String {
    let (first, second) = if one < other { (one, other) } else { (other, one) };
    json!([first, second]).to_string()
}
