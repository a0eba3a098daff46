//! `moim events`: prints a cluster's events, one per line.

use std::{io::IsTerminal, time::Duration};

use clap::Args;
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    cli::{
        CliError,
        admin_client::AdminConnectionArgs,
        http_request::server_sent_events::ServerSentEvent,
        print_error,
        terminal::output::{print_or_exit_if_closed, sanitize_for_terminal},
    },
    json,
};

const EVENT_STREAM_RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim events --follow
  moim events --type draining,up,down,leader
  moim events --follow --type message --json | while read -r line; do …; done")]
pub struct EventsCommand {
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Keep streaming new events, even across node restarts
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
    pub async fn run(self) -> Result<(), CliError> {
        let admin = self.admin.open_client().await?;
        let format_event: fn(&ServerSentEvent) -> String =
            if self.json { format_event_json } else { format_event_line };
        // A frame without data only advances `last_id`.
        let print = |event: &ServerSentEvent| {
            if !event.data.is_empty() {
                print_or_exit_if_closed(&format_event(event));
            }
        };
        let types = self.types.join(",");
        let retained_path = format!("/v1/events?type={types}&follow=false");
        let follow_path = format!("/v1/events?type={types}&follow=true");

        // With an empty id, the first request returns all retained events.
        let mut last_id = String::new();
        let mut next_node = 0;
        admin.stream_events(next_node, &retained_path, &mut last_id, print).await?;
        if !self.follow {
            return Ok(());
        }

        // A restarting node ends its stream, but the other nodes have the same events.
        let all_nodes = admin.with_discovered_nodes(&admin.cluster_status().await?);
        let mut is_outage_reported = false;
        loop {
            match all_nodes.stream_events(next_node, &follow_path, &mut last_id, print).await {
                // A node that ended its stream is not ready, so try the following node first.
                Ok(ended_node) => {
                    is_outage_reported = false;
                    next_node = ended_node + 1;
                }
                Err(CliError::Failed(why)) if !is_outage_reported => {
                    is_outage_reported = true;
                    if std::io::stderr().is_terminal() {
                        print_error(&format!("{why}; retrying"));
                    }
                }
                Err(CliError::Failed(_)) => {}
                Err(other) => return Err(other),
            }
            sleep(EVENT_STREAM_RETRY_DELAY).await;
        }
    }
}

fn format_event_json(event: &ServerSentEvent) -> String {
    let mut data = parse_event_data(event);
    data["type"] = Value::from(&*event.name);
    format!("{data}\n")
}

fn parse_event_data(event: &ServerSentEvent) -> Value {
    serde_json::from_str(&json::replace_rejected_values(&event.data)).unwrap_or_default()
}

fn format_event_line(event: &ServerSentEvent) -> String {
    let data = parse_event_data(event);
    let text = |name: &str| data[name].as_str().map(sanitize_for_terminal).unwrap_or_default();
    let subject = match &*event.name {
        "message" | "edited" => {
            let has_user = !data["user"].is_null();
            let user = if has_user { text("user") } else { "the server".to_owned() };
            let origin = if has_user && data["moim"]["by"] == "operator" { " (by an operator)" } else { "" };
            format!(
                "{user}{origin} in {}: {}",
                text("room"),
                sanitize_for_terminal(message_display_text(&data["text"]))
            )
        }
        "deleted" | "reacted" => format!("a message in {}", text("room")),
        "joined" | "left" | "read" => format!("{} {} {}", text("user"), event.name, text("room")),
        "blocked" => {
            let verb = if data["removed"] == true { "unblocked" } else { "blocked" };
            format!("{} {verb} {}", text("user"), text("other"))
        }
        "opened" => format!("{} on {}", text("user"), text("node")),
        "resumed" => match data["gap_ms"].as_u64() {
            Some(ms) => format!("{} on {}, after {ms} ms", text("user"), text("node")),
            None => format!("{} on {}", text("user"), text("node")),
        },
        "closed" => format!("{}, by the {}", text("user"), text("by")),
        "lost" | "expired" | "online" | "offline" | "user_deleted" => text("user"),
        "room_deleted" => text("room"),
        "gap" => text("why"),
        _ => text("node"),
    };
    let edited_at = data["moim"]["edited"].as_u64();
    let time = format_utc_time_of_day(edited_at.or(data["at"].as_u64()));
    format!("{time}  {:<9}  {subject}\n", event.name)
}

fn message_display_text(text: &Value) -> String {
    match text {
        Value::String(text) => text.clone(),
        json => json.to_string(),
    }
}

/// Formats a Unix time in milliseconds as `HH:MM:SSZ`, or as blanks if it is missing.
fn format_utc_time_of_day(at: Option<u64>) -> String {
    let Some(seconds) = at.map(|ms| ms / 1000 % 86_400) else { return " ".repeat(9) };
    format!("{:02}:{:02}:{:02}Z", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_server_sent_event(name: &str, data: &str) -> ServerSentEvent {
        ServerSentEvent { id: String::new(), name: name.to_owned(), data: data.to_owned() }
    }

    #[test]
    fn event_prints_as_one_line_without_control_characters() {
        let message = sample_server_sent_event(
            "message",
            r#"{"at":1700000000000,"room":"lobby","user":"a\u001b[2J","text":"two\nlines"}"#,
        );
        assert_eq!(format_event_line(&message), "22:13:20Z  message    a [2J in lobby: two lines\n");
        assert_eq!(
            format_event_line(&sample_server_sent_event("draining", r#"{"at":0,"node":"n2"}"#)),
            "00:00:00Z  draining   n2\n"
        );
        assert_eq!(
            format_event_json(&sample_server_sent_event("up", r#"{"at":0,"node":"n2"}"#)),
            "{\"at\":0,\"node\":\"n2\",\"type\":\"up\"}\n"
        );
    }
}
