//! `moim events`: shows what happens in a cluster, one line for each event.

use std::{io::IsTerminal, time::Duration};

use clap::Args;
use moim::json;
use serde_json::Value;
use tokio::time::sleep;

use super::{
    Failure,
    admin::{Admin, AdminArgs},
    complain,
    text::{plain, stream},
};
use crate::fetch::events::ServerSentEvent;

/// Delay before the next node is tried when a node is gone.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim events --follow
  moim events --type draining,up,down,leader
  moim events --follow --type message --json | while read -r line; do …; done")]
pub struct EventsCommand {
    #[command(flatten)]
    admin: AdminArgs,
    /// Continue with new events, also when a node restarts
    #[arg(long, short)]
    follow: bool,
    /// Only these types, such as message or joined,left
    #[arg(long = "type", value_name = "TYPE,…", value_delimiter = ',')]
    types: Vec<String>,
    /// Print each event as one line of JSON
    #[arg(long)]
    json: bool,
}

impl EventsCommand {
    pub async fn run(self) -> Result<(), Failure> {
        let admin = self.admin.open()?;
        let show = match self.json {
            true => whole as fn(&ServerSentEvent) -> String,
            false => line,
        };
        let types = self.types.join(",");
        let mut last = String::new();
        let path = |last: &str, follow: bool| format!("/v1/events?type={types}&follow={follow}&after={last}");
        // The first request has no id, so its response has all retained events.
        read(&admin, 0, &path("", false), &mut last, show).await?;
        // A node that restarts ends its response. The others have the same events.
        let everywhere = match self.follow {
            true => admin.everywhere(&admin.cluster().await?),
            false => return Ok(()),
        };
        let (mut is_silent, mut first) = (false, 0);
        loop {
            match read(&everywhere, first, &path(&last, true), &mut last, show).await {
                // The others have been up for longer than a restarted node, so they have more events.
                Ok(ended) => (is_silent, first) = (false, ended + 1),
                Err(Failure::Failed(why)) if !is_silent => {
                    is_silent = true;
                    if std::io::stderr().is_terminal() {
                        complain(&format!("{why}; retrying"));
                    }
                }
                Err(Failure::Failed(_)) => {}
                Err(other) => return Err(other),
            }
            sleep(PAUSE).await;
        }
    }
}

/// Prints the events of one response, until it ends.
async fn read(
    admin: &Admin,
    first: usize,
    path: &str,
    last: &mut String,
    show: fn(&ServerSentEvent) -> String,
) -> Result<usize, Failure> {
    admin
        .events(first, path, |event| {
            if !event.id.is_empty() {
                event.id.clone_into(last);
            }
            if !event.data.is_empty() {
                stream(&show(event));
            }
        })
        .await
}

fn whole(event: &ServerSentEvent) -> String {
    let mut data = data(event);
    data["type"] = Value::from(&*event.name);
    format!("{data}\n")
}

fn data(event: &ServerSentEvent) -> Value {
    serde_json::from_str(&json::readable(&event.data)).unwrap_or_default()
}

/// Formats an event as one line: time, type and subject.
fn line(event: &ServerSentEvent) -> String {
    let data = data(event);
    let text = |name: &str| data[name].as_str().map(plain).unwrap_or_default();
    let what = match &*event.name {
        "message" | "edited" => {
            let user = if data["user"].is_null() { "the server".to_owned() } else { text("user") };
            format!("{user} in {}: {}", text("room"), plain(said(&data["text"])))
        }
        "deleted" | "reacted" => format!("a message in {}", text("room")),
        "joined" | "left" => format!("{} {} {}", text("user"), event.name, text("room")),
        "opened" => format!("{} on {}", text("user"), text("node")),
        "resumed" => match data["gap_ms"].as_u64() {
            Some(ms) => format!("{} on {}, after {ms} ms", text("user"), text("node")),
            None => format!("{} on {}", text("user"), text("node")),
        },
        "closed" => format!("{}, by the {}", text("user"), text("by")),
        "lost" | "expired" => text("user"),
        "gap" => text("why"),
        _ => text("node"),
    };
    format!("{}  {:<9}  {what}\n", time(data["moim"]["edited"].as_u64().or(data["at"].as_u64())), event.name)
}

/// A message's text, or its JSON if it is not a string.
fn said(text: &Value) -> String {
    text.as_str().map_or_else(|| text.to_string(), str::to_owned)
}

/// Time of the day in UTC.
fn time(at: Option<u64>) -> String {
    let Some(seconds) = at.map(|ms| ms / 1000 % 86_400) else { return " ".repeat(9) };
    format!("{:02}:{:02}:{:02}Z", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(name: &str, data: &str) -> ServerSentEvent {
        ServerSentEvent { id: String::new(), name: name.to_owned(), data: data.to_owned() }
    }

    #[test]
    fn each_event_is_one_line_that_cannot_move_the_cursor() {
        let said = event("message", r#"{"at":1700000000000,"room":"lobby","user":"a\u001b[2J","text":"two\nlines"}"#);
        assert_eq!(line(&said), "22:13:20Z  message    a [2J in lobby: two lines\n");
        assert_eq!(line(&event("draining", r#"{"at":0,"node":"n2"}"#)), "00:00:00Z  draining   n2\n");
        assert_eq!(whole(&event("up", r#"{"at":0,"node":"n2"}"#)), "{\"at\":0,\"node\":\"n2\",\"type\":\"up\"}\n");
    }
}
