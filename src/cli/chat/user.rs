//! `moim user`: shows, disconnects, bans, mutes and erases users, and sets their rooms and profiles.

mod inspect;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use http::Method;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json, value::RawValue};

use super::listing::{ListArgs, format_utc, note, parse_json_argument, path_of, percent_encode, print_json};
use crate::cli::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    data::import::profiles::import_profiles,
    pluralize, print_stdout,
    terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim user show ada
  moim user ban eve --for 1h --reason spam
  moim user disconnect eve --reconnect
  moim user join ada lobby
  moim user mute eve lobby --for 10m")]
pub struct UserAdminCommand {
    #[command(subcommand)]
    what: UserSubcommand,
}

#[derive(Subcommand)]
enum UserSubcommand {
    /// List the users that have a session or a room
    List(ListArgs),
    /// Show a user's sessions, rooms and ban
    Show {
        /// The user's name
        name: String,
        /// Print the admin API's JSON response
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Disconnect a user, and refuse them until the ban ends
    Ban {
        /// The user's name
        name: String,
        /// Duration of the ban, such as 1h [default: permanent]
        #[arg(long = "for", value_name = "TIME")]
        time: Option<String>,
        /// Reason to send to the user
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Lift a ban
    Unban {
        /// The user's name
        name: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// End all of a user's sessions
    Disconnect {
        /// The user's name
        name: String,
        /// Only close the connections; the clients reconnect and miss nothing
        #[arg(long)]
        reconnect: bool,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Add a user to a room
    Join {
        #[command(flatten)]
        membership: RoomMembershipArgs,
        /// Also mute the user, as in an announcement room
        #[arg(long)]
        muted: bool,
    },
    /// Remove a user from a room
    Leave(RoomMembershipArgs),
    /// Make a user read-only in a room
    Mute {
        #[command(flatten)]
        membership: RoomMembershipArgs,
        /// Duration of the mute, such as 10m [default: until further notice]
        #[arg(long = "for", value_name = "TIME")]
        time: Option<String>,
    },
    /// Lift a mute
    Unmute(RoomMembershipArgs),
    /// Show or set what others see of a user, such as a display name
    Profile {
        /// The user's name
        name: String,
        /// The new profile, as an object or a string; null deletes it [default: print the profile]
        #[arg(value_name = "JSON", value_parser = parse_json_argument)]
        info: Option<String>,
        /// The user's namespace
        #[arg(long, value_name = "NAMESPACE", default_value = "/")]
        ns: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Set the profiles of many users
    ImportProfiles {
        /// JSON Lines or a JSON array of objects with user and info, or - for standard input
        file: PathBuf,
        /// The users' namespace
        #[arg(long, value_name = "NAMESPACE", default_value = "/")]
        ns: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Delete a user's messages, reactions, memberships, profile and sessions in all namespaces. This cannot be undone
    #[command(alias = "delete")]
    Erase {
        /// The user's name
        name: String,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
}

#[derive(Args)]
struct RoomMembershipArgs {
    /// The user's name
    name: String,
    /// The room's name
    room: String,
    /// The room's namespace
    #[arg(long, value_name = "NAMESPACE", default_value = "/")]
    ns: String,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

#[derive(Deserialize)]
struct UserActionResponse {
    #[serde(default)]
    sessions: u64,
    #[serde(default, rename = "count")]
    room_members: u64,
    until: Option<i64>,
    warning: Option<String>,
}

impl UserAdminCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let summary: String = match self.what {
            UserSubcommand::List(list) => return list.print("/v1/users", inspect::print_users).await,
            UserSubcommand::Show { name, json: true, admin } => {
                return print_json(&admin.open_client().await?, &path_of("user", &name)?).await;
            }
            UserSubcommand::Show { name, json: false, admin } => {
                return inspect::show_user(&admin.open_client().await?, &name).await;
            }
            UserSubcommand::Erase { name, admin } => erase_user(&admin.open_client_for_change().await?, &name).await?,
            UserSubcommand::Ban { name, time, reason, admin } => {
                let mut body = json!({ "reason": reason });
                if let Some(time) = &time {
                    body["for"] = json!(time);
                }
                let UserActionResponse { sessions, warning, .. } =
                    post_user_action(&admin.open_client_for_change().await?, &name, "ban", &body).await?;
                let duration =
                    time.map_or_else(|| "until \"moim user unban\"".to_owned(), |time| format!("for {time}"));
                format!("{name} is banned {duration}; {} ended.{}", pluralize(sessions, "session"), note(warning))
            }
            UserSubcommand::Unban { name, admin } => {
                post_user_action(&admin.open_client_for_change().await?, &name, "unban", &json!({})).await?;
                format!("{name} is not banned.")
            }
            UserSubcommand::Disconnect { name, reconnect, admin } => {
                let body = json!({ "reconnect": reconnect });
                let changed =
                    post_user_action(&admin.open_client_for_change().await?, &name, "disconnect", &body).await?;
                let sessions = pluralize(changed.sessions, "session");
                if reconnect {
                    format!("{name}: {sessions} disconnected. The clients reconnect automatically.")
                } else {
                    format!("{name}: {sessions} ended. The clients stay disconnected until their pages connect again.")
                }
            }
            UserSubcommand::Join { membership, muted } => {
                // Older nodes reject the field, even if it is false.
                let (options, kind) =
                    if muted { (json!({ "muted": true }), "muted member") } else { (json!({}), "member") };
                let members = pluralize(membership.post("join", options).await?.room_members, "member");
                format!("{} is a {kind} of {}, which has {members}.", membership.name, membership.room)
            }
            UserSubcommand::Leave(membership) => {
                membership.post("leave", json!({})).await?;
                format!("{} is no longer in {}.", membership.name, membership.room)
            }
            UserSubcommand::Mute { membership, time } => {
                let UserActionResponse { until, warning, .. } = membership.post("mute", json!({ "for": time })).await?;
                let end = until.map_or_else(|| "\"moim user unmute\"".to_owned(), format_utc);
                format!("{} is muted in {} until {end}.{}", membership.name, membership.room, note(warning))
            }
            UserSubcommand::Unmute(membership) => {
                membership.post("unmute", json!({})).await?;
                format!("{} is not muted in {}.", membership.name, membership.room)
            }
            UserSubcommand::Profile { name, info, ns, admin } => {
                let path = format!("{}/profile?ns={}", path_of("user", &name)?, percent_encode(&ns));
                let Some(info) = info else { return print_profile(&admin.open_client().await?, &path).await };
                let body = format!("{{\"info\":{info}}}").into();
                admin.open_client_for_change().await?.send_idempotent::<IgnoredAny>(Method::POST, &path, body).await?;
                format!("The profile of {name} is {}.", if info == "null" { "deleted" } else { "stored" })
            }
            UserSubcommand::ImportProfiles { file, ns, admin } => {
                let count = import_profiles(&file, &format!("/v1/profiles?ns={}", percent_encode(&ns)), admin).await?;
                format!("Imported {}.", pluralize(count as u64, "profile"))
            }
        };
        summary.lines().for_each(|line| print_stdout(&format!("{}\n", sanitize_for_terminal(line))));
        Ok(())
    }
}

async fn erase_user(admin: &AdminClient, name: &str) -> Result<String, CliError> {
    #[derive(Deserialize)]
    struct Erased {
        sessions: u64,
        rooms: u64,
        messages: u64,
    }
    let Erased { sessions, rooms, messages } = admin.delete_in_steps(&path_of("user", name)?).await?;
    Ok(format!(
        "{name} is erased: {}, {} and {}.\nThe message texts are removed from the nodes' disks within an hour, or now \
         with \"moim compact\". Backups still contain them.",
        pluralize(messages, "message"),
        pluralize(rooms, "membership"),
        pluralize(sessions, "session"),
    ))
}

async fn print_profile(admin: &AdminClient, path: &str) -> Result<(), CliError> {
    #[derive(Deserialize)]
    struct Stored {
        info: Box<RawValue>,
    }
    admin.get_json(path).await.map(|Stored { info }| print_stdout(&format!("{info}\n")))
}

impl RoomMembershipArgs {
    /// Posts `body` with the room added to it.
    async fn post(&self, action: &str, mut body: Value) -> Result<UserActionResponse, CliError> {
        body["room"] = json!(self.room);
        let admin = self.admin.clone().open_client_for_change().await?;
        post_user_action(&admin, &self.name, &format!("{action}?ns={}", percent_encode(&self.ns)), &body).await
    }
}

async fn post_user_action(
    admin: &AdminClient,
    name: &str,
    action: &str,
    body: &Value,
) -> Result<UserActionResponse, CliError> {
    admin.send_change_request(Method::POST, &format!("{}/{action}", path_of("user", name)?), Some(body)).await
}
