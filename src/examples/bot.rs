//! A bot that answers questions in the `help` room of an ordinary chat.
//!
//! Start it with `MOIM_AUTH=open cargo run --example bot`, open http://127.0.0.1:3000, and type `!who` in the `help`
//! room. A stock client can ask too:
//!
//! ```js
//! const ada = io("http://127.0.0.1:3000", { auth: { user: "ada" } });
//! ada.emit("join", "help");
//! ada.on("message", ({ user, text }) => console.log(user, text)); // ada !who, then null Here are: ada
//! ada.emit("message", { room: "help", text: "!who" });
//! ```

use std::time::Duration;

use moim::{Builder, FullConfig, Handlers, Namespace};
use serde_json::{Value, json};

const ROOM: &str = "help";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[tokio::main]
async fn main() -> Result<(), moim::Error> {
    let handlers = Handlers::default();
    tokio::spawn(run_bot(handlers.cluster().namespace("/")));
    let server = Builder::from(FullConfig::from_env()?).handlers(handlers).build()?;
    println!("The chat is at http://{}", server.addresses().client);
    server.run().await
}

/// Answers each question that has no answer yet.
///
/// The bot keeps no state: an answer's `mid` identifies the question, and the room stores both. It can therefore run on
/// every node, and if one dies, another answers. If two nodes answer at once, the room keeps the first answer.
async fn run_bot(chat: Namespace) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let messages = chat.history(ROOM, None, 100);
        for question in &messages {
            let mid = format!("answer to {}", question["id"].as_str().unwrap_or_default());
            let is_answered = messages.iter().any(|message| message["mid"] == *mid);
            if is_answered {
                continue;
            }
            let Some(text) = answer_question(question, &chat) else { continue };
            if chat.publish(ROOM, &json!({ "text": text, "mid": mid })).await.is_err() {
                // The next poll retries this question first, so answers keep the order of their questions.
                break;
            }
        }
    }
}

fn answer_question(question: &Value, chat: &Namespace) -> Option<String> {
    let text = question["text"].as_str()?;
    match text.split_once(' ').unwrap_or((text, "")) {
        ("!help", _) => Some("Ask !who, or !add with numbers.".to_owned()),
        ("!who", _) => {
            let here = chat.members(ROOM).into_iter().filter(|member| member.online).map(|member| member.user);
            Some(format!("Here are: {}", here.collect::<Vec<_>>().join(", ")))
        }
        ("!add", numbers) => {
            let sum: Result<i64, _> = numbers.split_whitespace().map(str::parse::<i64>).sum();
            Some(sum.map_or_else(|why| format!("I cannot add these: {why}"), |sum| format!("That is {sum}.")))
        }
        _ => None,
    }
}
