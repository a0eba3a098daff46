//! `moim socket`: lists sockets, shows one with its rooms, or disconnects a worker's socket.

use clap::{Args, Subcommand};
use http::Method;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use super::listing::{PageArgs, path_of, percent_encode, print_json, print_next_page_hint, warn_of_unreachable};
use crate::cli::{
    CliError, admin_client::AdminConnectionArgs, format_table, print_stdout, terminal::output::sanitize_for_terminal,
};

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim socket list --node node2
  moim socket show pztUVJVIcRwC_pSj
  moim socket disconnect pztUVJVIcRwC_pSj")]
pub struct SocketCommand {
    #[command(subcommand)]
    action: SocketAction,
}

#[derive(Subcommand)]
enum SocketAction {
    /// List sockets by id
    List {
        /// Only the sockets of this node
        #[arg(long, value_name = "NAME")]
        node: Option<String>,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show a socket's node, worker and rooms
    Show {
        /// The socket's id
        #[arg(allow_hyphen_values = true)]
        sid: String,
        /// Print the admin API's JSON response
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
    /// Disconnect a socket of a worker
    Disconnect {
        /// The socket's id
        #[arg(allow_hyphen_values = true)]
        sid: String,
        /// Only close the connection, so that the client reconnects
        #[arg(long)]
        reconnect: bool,
        #[command(flatten)]
        admin: AdminConnectionArgs,
    },
}

#[derive(Deserialize)]
struct SocketList {
    sids: Vec<ListedSocket>,
    next: Option<String>,
    #[serde(default)]
    unreachable: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct ListedSocket {
    sid: String,
    user: String,
    node: String,
    worker: Option<String>,
    attached: bool,
}

#[derive(Deserialize)]
struct SocketDetails {
    #[serde(flatten)]
    socket: ListedSocket,
    ns: String,
    rooms: Vec<String>,
}

impl SocketCommand {
    pub async fn run(self) -> Result<(), CliError> {
        match self.action {
            SocketAction::List { node, page } => {
                let node = node.map(|name| format!("&node={}", percent_encode(&name))).unwrap_or_default();
                let path = format!("/v1/sids?{}{node}", page.query());
                let admin = page.admin.open_client().await?;
                if page.json {
                    return print_json(&admin, &path).await;
                }
                let SocketList { sids, next, unreachable } = admin.get_json(&path).await?;
                print_stdout(&format_sockets(sids));
                print_next_page_hint(next);
                warn_of_unreachable(&unreachable);
            }
            SocketAction::Show { sid, json, admin } => {
                let path = path_of("sid", &sid)?;
                let admin = admin.open_client().await?;
                if json {
                    return print_json(&admin, &path).await;
                }
                let SocketDetails { socket, ns, rooms } = admin.get_json(&path).await?;
                let rooms: Vec<_> = rooms.into_iter().map(|room| [room, ns.clone()]).collect();
                print_stdout(&format!(
                    "{}\n{}",
                    format_sockets(vec![socket]),
                    format_table(["ROOM", "NAMESPACE"], &rooms)
                ));
            }
            SocketAction::Disconnect { sid, reconnect, admin } => {
                let path = format!("{}/disconnect", path_of("sid", &sid)?);
                let body = json!({ "reconnect": reconnect });
                let admin = admin.open_client_for_change().await?;
                admin.send_change_request::<IgnoredAny>(Method::POST, &path, Some(&body)).await?;
                let outcome =
                    if reconnect { "reconnects automatically" } else { "stays away until its page connects again" };
                print_stdout(&format!("{} is disconnected. The client {outcome}.\n", sanitize_for_terminal(sid)));
            }
        }
        Ok(())
    }
}

/// Formats a table whose second column shows users, or workers if no socket has a user.
pub(super) fn format_sockets(sockets: Vec<ListedSocket>) -> String {
    // A worker's socket has no user, so the API puts its sid in that field.
    let has_users = sockets.iter().any(|socket| socket.user != socket.sid);
    let row = |ListedSocket { sid, user, node, worker, attached }| {
        let user_or_worker = if has_users { user } else { worker.unwrap_or_else(|| "-".to_owned()) };
        let state = if attached { "connected" } else { "away" };
        [sid, user_or_worker, node, state.to_owned()]
    };
    let rows: Vec<_> = sockets.into_iter().map(row).collect();
    format_table(["SOCKET", if has_users { "USER" } else { "WORKER" }, "NODE", "STATE"], &rows)
}
