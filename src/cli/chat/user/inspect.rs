//! `moim user list` and `moim user show`: print users with their sessions, rooms, mutes and bans.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cli::{
    AdminClient, CliError,
    chat::{
        listing::{format_utc, path_of, percent_encode, presence_word, print_next_page_hint},
        room::room_label,
    },
    format_table, print_stdout,
    terminal::output::sanitize_for_terminal,
};

#[derive(Deserialize)]
pub struct UserList {
    users: Vec<ListedUser>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct ListedUser {
    user: String,
    online: bool,
    rooms: u64,
    sids: u64,
}

#[derive(Deserialize)]
struct UserDetails {
    user: String,
    online: bool,
    banned: Option<Ban>,
    namespaces: Vec<UserInNamespace>,
}

#[derive(Deserialize)]
struct Ban {
    reason: String,
    until: Option<i64>,
}

#[derive(Deserialize)]
struct UserInNamespace {
    ns: String,
    sids: Vec<Session>,
    #[serde(default)]
    muted: Vec<String>,
    info: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct Session {
    sid: String,
    node: String,
    attached: bool,
}

#[derive(Deserialize)]
struct UserRooms {
    rooms: Vec<UserRoom>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct UserRoom {
    room: String,
    direct: Option<Vec<String>>,
    unread: u64,
}

pub fn print_users(UserList { users, next }: UserList) {
    let row =
        |ListedUser { user, online, rooms, sids }| [user, presence_word(online), rooms.to_string(), sids.to_string()];
    let rows: Vec<_> = users.into_iter().map(row).collect();
    print_stdout(&format_table(["USER", "STATE", "ROOMS", "SESSIONS"], &rows));
    print_next_page_hint(next);
}

pub async fn show_user(admin: &AdminClient, name: &str) -> Result<(), CliError> {
    let path = path_of("user", name)?;
    let missing = || {
        CliError::failed(
            "this user has no session, room or ban, though rooms may still contain their messages; see \"moim user \
             list\"",
        )
    };
    let UserDetails { user, online, banned, namespaces } = admin.get_json_if_found(&path).await?.ok_or_else(missing)?;
    print_stdout(&format!("{} is {}.\n", sanitize_for_terminal(user), presence_word(online)));
    if let Some(Ban { reason, until }) = banned {
        let until = until.map_or_else(|| "\"moim user unban\"".to_owned(), format_utc);
        let reason = if reason.is_empty() { ".".to_owned() } else { format!(": {}", sanitize_for_terminal(reason)) };
        print_stdout(&format!("Banned until {until}{reason}\n"));
    }

    let mut sessions = Vec::new();
    let mut rooms = Vec::new();
    for UserInNamespace { ns, sids, muted, info } in namespaces {
        let print_fact =
            |name, value| print_stdout(&format!("{}\n", sanitize_for_terminal(format!("{name} in {ns}: {value}"))));
        if let Some(info) = info {
            print_fact("Profile", info.to_string());
        }
        if !muted.is_empty() {
            print_fact("Muted", muted.join(", "));
        }
        for Session { sid, node, attached } in sids {
            sessions.push([sid, ns.clone(), node, if attached { "connected" } else { "away" }.to_owned()]);
        }
        for UserRoom { room, direct, unread } in fetch_rooms(admin, &path, &ns).await? {
            rooms.push([
                room_label(room, direct),
                ns.clone(),
                if unread > 99 { "99+".into() } else { unread.to_string() },
            ]);
        }
    }
    print_stdout(&format!("\n{}", format_table(["SESSION", "NAMESPACE", "NODE", "STATE"], &sessions)));
    print_stdout(&format!("\n{}", format_table(["ROOM", "NAMESPACE", "UNREAD"], &rooms)));
    Ok(())
}

/// Fetches every page of a user's rooms in one namespace.
async fn fetch_rooms(admin: &AdminClient, user_path: &str, ns: &str) -> Result<Vec<UserRoom>, CliError> {
    let mut rooms = Vec::new();
    let mut after = String::new();
    loop {
        let page: UserRooms = admin.get_json(&format!("{user_path}/rooms?ns={}{after}", percent_encode(ns))).await?;
        rooms.extend(page.rooms);
        match page.next {
            Some(next) => after = format!("&after={}", percent_encode(&next)),
            None => return Ok(rooms),
        }
    }
}
