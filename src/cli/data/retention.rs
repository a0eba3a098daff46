//! `moim retention apply`: applies lowered history limits now, instead of waiting for `history.grace`.

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;

use crate::cli::{CliError, admin_client::AdminConnectionArgs, print_wrapped, terminal::output::sanitize_for_terminal};

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim status             shows which limits will fall, and when
  moim retention apply    deletes the messages beyond them now")]
pub struct RetentionCommand {
    #[command(subcommand)]
    action: RetentionAction,
}

#[derive(Subcommand)]
enum RetentionAction {
    /// Apply lower limits without waiting for history.grace; this cannot be undone
    Apply(AdminConnectionArgs),
}

#[derive(Deserialize)]
struct AppliedLimits {
    limits: Vec<LoweredLimit>,
}

#[derive(Deserialize)]
struct LoweredLimit {
    setting: String,
    from: String,
    to: String,
}

impl RetentionCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let RetentionAction::Apply(admin) = self.action;
        let admin = admin.open_client_for_change().await?;
        let AppliedLimits { limits } = admin.send_change_request(Method::POST, "/v1/retention/apply", None).await?;
        for LoweredLimit { setting, from, to } in &limits {
            print_wrapped(&(sanitize_for_terminal(format!("{setting} has fallen from {from} to {to}.")) + "\n"));
        }
        print_wrapped(if limits.is_empty() {
            "Nothing has changed: no lower limit is pending. A limit falls only when every voter has a lower value.\n"
        } else {
            "Any messages beyond the limits are deleted now.\n"
        });
        Ok(())
    }
}
