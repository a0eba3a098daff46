//! `moim webhook`: shows the webhook's backlog, or skips an event that the backend keeps rejecting.

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::{json, value::RawValue};

use crate::cli::{
    CliError, admin_client::AdminConnectionArgs, pluralize, print_stdout, print_wrapped,
    terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim webhook show                       the backlog, and the event that is sent next
  moim webhook skip 000000000mp-000000    the backend gets a gap in its place")]
pub struct WebhookCommand {
    #[command(subcommand)]
    action: WebhookAction,
}

#[derive(Subcommand)]
enum WebhookAction {
    /// Show the backlog, and its oldest event
    Show(AdminConnectionArgs),
    /// Drop the oldest event, so that the later ones are delivered
    Skip {
        /// Id of the event, from "moim status" or "moim webhook show"
        id: String,
        /// Skip the gap with this id; the backend never learns that it missed events
        #[arg(long)]
        gap: bool,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
}

#[derive(Deserialize)]
struct WebhookBacklog {
    events: u64,
    oldest: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct SkipOutcome {
    skipped: bool,
}

impl WebhookCommand {
    pub async fn run(self) -> Result<(), CliError> {
        match self.action {
            WebhookAction::Show(admin) => {
                let WebhookBacklog { events, oldest } = admin.open_client().await?.get_json("/v1/webhook").await?;
                let next = oldest.map(|event| format!(" The next is\n{}", sanitize_for_terminal(event.get())));
                print_stdout(&format!("The backlog has {}.{}\n", pluralize(events, "event"), next.unwrap_or_default()));
            }
            WebhookAction::Skip { id, gap, admin } => {
                let admin = admin.open_client_for_change().await?;
                let body = json!({ "id": id, "gap": gap });
                let outcome: SkipOutcome =
                    admin.send_change_request(Method::POST, "/v1/webhook/skip", Some(&body)).await?;
                print_wrapped(if !outcome.skipped {
                    "Nothing was skipped: the event is no longer in the backlog. \"moim webhook show\" shows the \
                     oldest one.\n"
                } else if gap {
                    "The gap was skipped. The backend will not learn that it missed events.\n"
                } else {
                    "The event was skipped. The backend gets a gap in its place.\n"
                });
            }
        }
        Ok(())
    }
}
