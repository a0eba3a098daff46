//! `moim user`: shows, disconnects, bans and erases users, and adds them to rooms or removes them.

mod inspect;

use clap::{Args, Subcommand};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::listing::{ListArgs, path_of, percent_encode, print_json};
use crate::cli::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    pluralize, print_stdout,
    terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim user show ada
  moim user ban eve --for 1h --reason spam
  moim user disconnect eve --reconnect
  moim user join ada lobby")]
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
    Join(RoomMembershipArgs),
    /// Remove a user from a room
    Leave(RoomMembershipArgs),
    /// Delete a user's messages, reactions, memberships and sessions in all namespaces. This cannot be undone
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
                let warning = warning.map(|warning| format!("\nNote: {warning}.")).unwrap_or_default();
                format!("{name} is banned {duration}; {} ended.{warning}", pluralize(sessions, "session"))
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
            UserSubcommand::Join(RoomMembershipArgs { name, room, ns, admin }) => {
                let admin = admin.open_client_for_change().await?;
                let members = change_room_membership(&admin, &name, "join", &room, &ns).await?.room_members;
                format!("{name} is a member of {room}, which has {}.", pluralize(members, "member"))
            }
            UserSubcommand::Leave(RoomMembershipArgs { name, room, ns, admin }) => {
                change_room_membership(&admin.open_client_for_change().await?, &name, "leave", &room, &ns).await?;
                format!("{name} is no longer in {room}.")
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

async fn change_room_membership(
    admin: &AdminClient,
    name: &str,
    action: &str,
    room: &str,
    ns: &str,
) -> Result<UserActionResponse, CliError> {
    post_user_action(admin, name, &format!("{action}?ns={}", percent_encode(ns)), &json!({ "room": room })).await
}

async fn post_user_action(
    admin: &AdminClient,
    name: &str,
    action: &str,
    body: &Value,
) -> Result<UserActionResponse, CliError> {
    admin.send_change_request(Method::POST, &format!("{}/{action}", path_of("user", name)?), Some(body)).await
}
