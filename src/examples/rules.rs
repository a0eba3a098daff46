//! A chat with custom rules: only editors write in the room `news`, and nobody writes rude words.
//!
//! The rules hold for messages, direct messages and edits, and rude words are no reactions either. Everything else is moim's ordinary
//! chat. Start it with `MOIM_AUTH=open cargo run --example rules`, then connect a stock client:
//!
//! ```js
//! const bob = io("http://127.0.0.1:3000", { auth: { user: "bob" } });
//! bob.emit("join", "news");
//! bob.emit("message", { room: "news", text: "hello" }, console.log);
//! // { ok: false, error: { code: "refused", message: "only editors write here", … } }
//! ```

use moim::{Ability, Builder, Event, FullConfig, Handlers, SocketRef};
use serde::Deserialize;
use serde_json::Value;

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

/// Payload of a client's events `message` and `edit`.
#[derive(Deserialize)]
struct Message {
    /// A direct message has none.
    room: Option<String>,
    /// Any JSON.
    text: Value,
}

/// Payload of a client's event `react`.
#[derive(Deserialize)]
struct Reaction {
    emoji: String,
}

/// Checks each event before the chat gets it. An error refuses the event, and the client gets the reason.
async fn check_event(socket: SocketRef, event: Event) -> Result<(), &'static str> {
    // A payload that cannot be read is refused. The chat may read it in another way, so it could get around the rules.
    let text = match event.name.as_str() {
        "message" | "edit" => {
            let Ok(Message { room, text }) = event.data() else { return Err("a message has a room and a text") };
            // The chat ignores blanks at the ends of a name.
            if room.is_some_and(|room| room.trim() == "news") && !EDITORS.contains(&socket.user()) {
                return Err("only editors write here");
            }
            text.to_string()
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
