//! `moim room data` and `moim room set`: show and replace a room's data, and change its settings.

use clap::{Args, ValueEnum};
use http::{HeaderValue, Method};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{json, value::RawValue};

use crate::cli::{
    CliError,
    admin_client::AdminConnectionArgs,
    chat::listing::{note, parse_json_argument, path_of, percent_encode},
    print_stdout,
    terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
struct RoomArgs {
    /// The room's name
    name: String,
    /// The room's namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "/")]
    ns: String,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl RoomArgs {
    fn path(&self, resource: &str) -> Result<String, CliError> {
        Ok(format!("{}/{resource}?ns={}", path_of("room", &self.name)?, percent_encode(&self.ns)))
    }
}

#[derive(Args)]
pub struct DataArgs {
    #[command(flatten)]
    room: RoomArgs,
    /// The new data; null deletes it [default: print the data and its ETag as JSON]
    #[arg(value_name = "JSON", value_parser = parse_json_argument)]
    data: Option<String>,
    /// Fail unless the data still has this ETag
    #[arg(long, value_name = "ETAG", requires = "data", allow_hyphen_values = true)]
    if_match: Option<HeaderValue>,
}

impl DataArgs {
    pub async fn run(self) -> Result<(), CliError> {
        #[derive(Deserialize)]
        struct Stored {
            data: Box<RawValue>,
            etag: Box<RawValue>,
        }

        let path = self.room.path("data")?;
        let Some(data) = self.data else {
            let admin = self.room.admin.open_client().await?;
            let Stored { data, etag } = admin.get_json(&format!("{path}&consistency=linearizable")).await?;
            print_stdout(&format!("{{\"data\":{data},\"etag\":{etag}}}\n"));
            return Ok(());
        };
        let mut admin = self.room.admin.open_client_for_change().await?.with_if_match(self.if_match);
        admin.send_idempotent::<IgnoredAny>(Method::POST, &path, format!("{{\"data\":{data}}}").into()).await?;
        print_stdout(&format!("The data of {} is stored.\n", sanitize_for_terminal(self.room.name)));
        Ok(())
    }
}

#[derive(Args)]
pub struct SettingsArgs {
    #[command(flatten)]
    room: RoomArgs,
    /// How much of the history new members can read
    #[arg(long)]
    history: History,
}

#[derive(Clone, Copy, ValueEnum)]
enum History {
    /// All of it
    All,
    /// Only the messages after their join
    Joined,
}

impl SettingsArgs {
    pub async fn run(self) -> Result<(), CliError> {
        #[derive(Deserialize)]
        struct Stored {
            warning: Option<String>,
        }

        let (history, readable) = match self.history {
            History::All => ("all", "its whole history"),
            History::Joined => ("joined", "only the messages after their join"),
        };
        let path = self.room.path("settings")?;
        let admin = self.room.admin.open_client_for_change().await?;
        let body = json!({ "history": history });
        let Stored { warning } = admin.send_change_request(Method::POST, &path, Some(&body)).await?;
        let room = sanitize_for_terminal(self.room.name);
        print_stdout(&format!(
            "New members of {room} can read {readable}.{}\n",
            note(warning.map(sanitize_for_terminal))
        ));
        Ok(())
    }
}
