//! `moim room`: lists rooms, and shows one with its members, its newest messages or its mutes.

mod changes;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    listing::{
        ListArgs, PageArgs, format_utc, path_of, percent_encode, presence_word, print_json, print_next_page_hint,
        warn_of_unreachable,
    },
    socket::{ListedSocket, format_sockets},
};
use crate::cli::{
    CliError, admin_client::AdminClient, format_table, pluralize, print_stdout, terminal::output::sanitize_for_terminal,
};

const TEXT_CHARS_MAX: usize = 200;

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim room list --prefix team-
  moim room show lobby --messages 50
  moim room set hr --history joined")]
pub struct RoomCommand {
    #[command(subcommand)]
    action: RoomAction,
}

#[derive(Subcommand)]
enum RoomAction {
    /// List rooms and direct conversations by name
    List(ListArgs),
    /// Show a room's members and newest messages, or its workers' sockets
    Show {
        /// The room's name
        name: String,
        /// Number of messages to show, up to 100. --json shows none
        #[arg(long, value_name = "NUMBER", default_value_t = 10, conflicts_with = "json", value_parser = clap::value_parser!(u8).range(..=100))]
        messages: u8,
        #[command(flatten)]
        page: PageArgs,
    },
    /// List the users who are muted in a room
    Mutes {
        /// The room's name
        name: String,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show or replace the data that a room stores for its members
    Data(changes::DataArgs),
    /// Change a room's settings
    Set(changes::SettingsArgs),
}

#[derive(Deserialize)]
struct MuteList {
    mutes: Vec<Mute>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct Mute {
    user: String,
    until: Option<i64>,
}

#[derive(Deserialize)]
struct RoomList {
    rooms: Vec<ListedRoom>,
    next: Option<String>,
    unreachable: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct ListedRoom {
    room: String,
    members: u64,
    sids: u64,
    entries: u64,
    direct: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct RoomDetails {
    room: String,
    members: u64,
    entries: u64,
    /// Older nodes omit it.
    online: Option<u64>,
    direct: Option<Vec<String>>,
    data: Option<Box<RawValue>>,
    history: Option<String>,
    users: Vec<Member>,
    sids: Vec<ListedSocket>,
    next: Option<String>,
    /// The total socket count, of which `sids` is one page. Set only in a namespace that workers serve.
    #[serde(rename = "sockets")]
    worker_sockets: Option<u64>,
    #[serde(default)]
    unreachable: Vec<String>,
}

#[derive(Deserialize)]
struct Member {
    user: String,
    online: bool,
}

#[derive(Deserialize)]
struct History {
    messages: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    id: String,
    at: i64,
    user: Option<String>,
    what: String,
    text: Option<Box<RawValue>>,
}

impl RoomCommand {
    pub async fn run(self) -> Result<(), CliError> {
        match self.action {
            RoomAction::List(list) => list.print("/v1/rooms", print_rooms).await,
            RoomAction::Show { name, messages, page } => show_room(&name, messages, page).await,
            RoomAction::Mutes { name, page } => show_mutes(&name, page).await,
            RoomAction::Data(args) => args.run().await,
            RoomAction::Set(args) => args.run().await,
        }
    }
}

async fn show_mutes(name: &str, page: PageArgs) -> Result<(), CliError> {
    let path = format!("{}/mutes?{}", path_of("room", name)?, page.query());
    let admin = page.admin.open_client().await?;
    if page.json {
        return print_json(&admin, &path).await;
    }
    let MuteList { mutes, next } = admin.get_json(&path).await?;
    let row = |Mute { user, until }| [user, until.map_or_else(|| "further notice".to_owned(), format_utc)];
    print_stdout(&format_table(["USER", "UNTIL"], &Vec::from_iter(mutes.into_iter().map(row))));
    print_next_page_hint(next);
    Ok(())
}

fn print_rooms(RoomList { rooms, next, unreachable }: RoomList) {
    // Only a namespace of workers has this field. The members of its rooms are sockets.
    let is_of_workers = unreachable.is_some();
    let row = |ListedRoom { room, members, sids, entries, direct }| {
        let members = if is_of_workers && members == 0 { sids } else { members };
        [room_label(room, direct), members.to_string(), sids.to_string(), entries.to_string()]
    };
    let rows: Vec<_> = rooms.into_iter().map(row).collect();
    print_stdout(&format_table(["ROOM", "MEMBERS", "SESSIONS", "ENTRIES"], &rows));
    print_next_page_hint(next);
    warn_of_unreachable(&unreachable.unwrap_or_default());
}

pub(super) fn room_label(room: String, direct: Option<Vec<String>>) -> String {
    match direct {
        Some(users) => format!("{room} (direct: {})", users.join(", ")),
        None => room,
    }
}

async fn show_room(name: &str, message_limit: u8, page: PageArgs) -> Result<(), CliError> {
    let room_path = path_of("room", name)?;
    let details_path = format!("{room_path}?{}", page.query());
    let admin = page.admin.open_client().await?;
    if page.json {
        return print_json(&admin, &details_path).await;
    }

    let missing = || CliError::failed(format!("the namespace {} has no such room; see \"moim room list\"", page.ns));
    let RoomDetails {
        room,
        members,
        entries,
        online,
        direct,
        data,
        history,
        users,
        sids,
        next,
        worker_sockets,
        unreachable,
    } = admin.get_json_if_found(&details_path).await?.ok_or_else(missing)?;

    if let Some(worker_sockets) = worker_sockets {
        let count = pluralize(worker_sockets, "socket");
        print_stdout(&format!("{} has {count}.\n\n{}", sanitize_for_terminal(&room), format_sockets(sids)));
        warn_of_unreachable(&unreachable);
        // The room can still have members and entries if the built-in chat served this namespace before the workers.
        if members == 0 && entries == 0 {
            print_next_page_hint(next);
            return Ok(());
        }
        print_stdout("\n");
    }

    print_stdout(&format!(
        "{} has {}.\n",
        sanitize_for_terminal(room_label(room, direct)),
        pluralize(members, "member")
    ));
    if let Some(online) = online {
        print_stdout(&format!("Online: {online}\n"));
    }
    if let Some(data) = data {
        print_stdout(&format!("Data: {}\n", sanitize_for_terminal(excerpt(&data))));
    }
    if history.is_some() {
        print_stdout("History: new members read only the messages after their join\n");
    }
    let rows: Vec<_> = users.into_iter().map(|Member { user, online }| [user, presence_word(online)]).collect();
    print_stdout(&format!("\n{}", format_table(["MEMBER", "STATE"], &rows)));
    print_next_page_hint(next);

    if message_limit > 0 {
        print_newest_messages(&admin, &room_path, &page.ns, message_limit).await?;
    }
    Ok(())
}

async fn print_newest_messages(admin: &AdminClient, room_path: &str, ns: &str, limit: u8) -> Result<(), CliError> {
    let path = format!("{room_path}/messages?ns={}&limit={limit}", percent_encode(ns));
    // Nodes before 0.3.0 reject `what`, so their page also contains joins and leaves.
    let history: History = admin.get_json_with_fallback(&format!("{path}&what=message"), &path).await?;
    let row = |Entry { id, at, user, what, text }| {
        let text = match what.as_str() {
            "message" => excerpt(text.as_deref().unwrap_or(RawValue::NULL)),
            _ => format!("({what})"),
        };
        [id, format_utc(at), user.unwrap_or_default(), text]
    };
    let rows: Vec<_> = history.messages.into_iter().map(row).collect();
    print_stdout(&format!("\n{}", format_table(["MESSAGE", "TIME", "USER", "TEXT"], &rows)));
    Ok(())
}

/// Truncates a JSON value for display. Strings are shown without quotes.
fn excerpt(json: &RawValue) -> String {
    let text = serde_json::from_str::<String>(json.get()).unwrap_or_else(|_| json.get().to_owned());
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
