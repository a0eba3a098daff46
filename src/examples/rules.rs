//! A chat with custom rules: only editors may write in the `news` room, and nobody may use rude words.
//!
//! The rules apply to messages, direct messages and edits, and rude reactions are refused too. Everything else is
//! moim's ordinary chat. Start it with `MOIM_AUTH=open cargo run --example rules`, then connect a stock client:
//!
//! ```js
//! const bob = io("http://127.0.0.1:3000", { auth: { user: "bob" } });
//! bob.emit("join", "news");
//! bob.emit("message", { room: "news", text: "hello" }, console.log);
//! // { ok: false, error: { code: "refused", message: "only editors write here", … } }
//! ```

use moim::{Ability, Builder, Event, FullConfig, Handlers, SocketRef};
use serde::Deserialize;

const EDITORS: [&str; 2] = ["ada", "grace"];
const RUDE_WORDS: [&str; 2] = ["darn", "heck"];

#[tokio::main]
async fn main() -> Result<(), moim::Error> {
    let handlers = Handlers::default().middleware("/", check_event);
    let mut config = FullConfig::from_env()?;
    config.can = Ability::ALL.to_vec();
    let server = Builder::from(config).handlers(handlers).build()?;
    println!("The chat is at http://{}", server.addresses().client);
    server.run().await
}

/// The payload of the `message` and `edit` events.
#[derive(Deserialize)]
struct Message {
    /// `None` for a direct message.
    room: Option<String>,
    text: String,
}

/// The payload of the `react` event.
#[derive(Deserialize)]
struct Reaction {
    emoji: String,
}

/// Checks each event before the chat sees it. An error refuses the event, and is sent to the client.
async fn check_event(socket: SocketRef, event: Event) -> Result<(), &'static str> {
    // Refuse payloads that do not parse: the chat might read them differently, which would bypass the rules.
    let text = match event.name.as_str() {
        "message" | "edit" => {
            let Ok(Message { room, text }) = event.data() else { return Err("a message has a room and a text") };
            // The chat trims whitespace from names.
            if room.is_some_and(|room| room.trim() == "news") && !EDITORS.contains(&socket.user()) {
                return Err("only editors write here");
            }
            text
        }
        "react" => event.data::<Reaction>().map_err(|_| "a reaction has an emoji")?.emoji,
        _ => return Ok(()),
    };
    let text = text.to_lowercase();
    let mut words = text.split(|c: char| !c.is_alphanumeric());
    if words.any(|word| RUDE_WORDS.contains(&word)) {
        return Err("say it in a friendly way");
    }
    Ok(())
}
