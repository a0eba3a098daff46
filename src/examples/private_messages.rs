//! Private messages: a list of users, and messages between two of them, which are kept while one is away.
//!
//! This is Socket.IO's own example "private messaging" without its stores and without Redis: sessions, users and messages
//! are the chat's. Start it with `MOIM_AUTH=open cargo run --example private_messages`, then connect a stock client:
//!
//! ```js
//! const ada = io("http://127.0.0.1:3000", { auth: { user: "ada" } });
//! ada.on("users", (users) => {});            // [{ user: "bob", online: true, messages: [] }]
//! ada.on("joined", ({ user }) => {});        // a new user; `offline` and `online` tell who goes and comes back
//! ada.on("message", ({ user, text }) => {}); // a private message, also one's own
//! ada.emit("private message", { to: "bob", text: "hi", mid: crypto.randomUUID() }, console.log); // { ok: true, id: … }
//! ```

use moim::{
    AckSender, Builder, CallError, Data, Event, FullConfig, Handlers, Namespace, SocketRef, handlers::Published,
};
use serde::Deserialize;
use serde_json::{Value, json};

/// Room that notifies all users when others come and go. Nobody writes there.
const PRESENCE_ROOM: &str = "everybody";

#[derive(Deserialize)]
struct PrivateMessage {
    to: String,
    text: Value,
    /// Id that the client has chosen. A message that is sent again with the same one appears only once.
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

/// Sends the list of users, with the messages that were exchanged with each.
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
    // An error here means that the client has gone.
    sent.ok();
}

/// Publishes a message in the room of two users. All of their tabs get it, and a user who is away gets it later.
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

/// Name of the room of two users, the same for both.
fn room_name(one: &str, other: &str) -> String {
    let (first, second) = if one < other { (one, other) } else { (other, one) };
    json!([first, second]).to_string()
}
