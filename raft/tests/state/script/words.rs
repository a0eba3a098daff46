//! Replies, effects and entries as text, for the output of the scripts.

use moim_raft::command::{Attached, Effect, Holder, MessageChange, Reply, Room, RoomEntry, Sid, Stamp, What};

/// Time at which every script begins.
pub const NOW: Stamp = 1_700_000_000_000;

pub fn time(at: Stamp) -> String {
    format!("{}s", (at.saturating_sub(NOW)) as f64 / 1000.0)
}

pub fn session(sid: &Sid) -> &str {
    sid.as_str().trim_end_matches('_')
}

pub fn holder(holder: &Holder) -> String {
    format!("{}#{}", session(&holder.sid), holder.generation)
}

pub fn rooms(rooms: &[Room]) -> String {
    format!("[{}]", rooms.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
}

pub fn reply(reply: &Reply) -> String {
    match reply {
        Reply::Done => "done".to_owned(),
        Reply::Refused(why) => format!("refused: {why:?}"),
        Reply::Seated { generation, first } => format!("generation {generation}, first position {}", first.0),
        Reply::Joined { count } => format!("{count} members"),
        Reply::Published { position, at } => format!("id {}, at {}", position.0, time(*at)),
        Reply::Unfinished => "unfinished".to_owned(),
        Reply::Direct { room, position, .. } => format!("id {}, in {}", position.0, rooms(room.as_slice())),
        Reply::Edited { message, at } => format!("id {}, edited at {}", message.0, time(*at)),
        Reply::Reacted(counts) => format!("{counts:?}"),
    }
}

pub fn entry(entry: &RoomEntry) -> String {
    let (position, user) = (entry.position.0, entry.user.name().unwrap_or("the server"));
    match &entry.what {
        What::Message { text, mid: None } => format!("{position} {user}: {text}"),
        What::Message { text, mid: Some(mid) } => format!("{position} {user}: {text} (mid {mid})"),
        What::Joined => format!("{position} {user} joined"),
        What::Left => format!("{position} {user} left"),
        What::Object { text, fields, .. } => format!("{position} {user}: {text} with {fields}"),
        What::Deleted { message } => format!("{position} message {} is deleted", message.0),
        What::Changed { text, edited: None, .. } => format!("{position} {user}: {text}"),
        What::Changed { text, edited: Some(at), .. } => format!("{position} {user}: {text} (edited at {})", time(*at)),
    }
}

pub fn change(change: &MessageChange) -> String {
    match change {
        MessageChange::Edited { message, .. } => entry(message),
        MessageChange::Reacted { message, reactions, .. } => {
            format!("message {} has {:?}, own: {:?}", message.0, reactions.counts, reactions.mine)
        }
    }
}

pub fn effect(effect: &Effect) -> String {
    match effect {
        Effect::Seated(attached) => seated(attached),
        Effect::Unseated { holder: whose, why, .. } => format!("{} has no seat any more: {why:?}", holder(whose)),
        Effect::Member { user, room, joined: true, .. } => format!("{user}'s sessions receive in {room}"),
        Effect::Member { user, room, joined: false, .. } => format!("{user}'s sessions receive no longer in {room}"),
        Effect::Granted { user, room, .. } => format!("{user}'s sessions need no right in {room}"),
        Effect::Entered { sid, room, entered: true, .. } => format!("{} alone receives in {room}", session(sid)),
        Effect::Entered { sid, room, entered: false, .. } => {
            format!("{} alone receives no longer in {room}", session(sid))
        }
        Effect::Silenced { sid, room, silenced: true, .. } => {
            format!("{} alone receives no longer in {room}, where its user stays", session(sid))
        }
        Effect::Silenced { sid, room, silenced: false, .. } => format!("{} receives in {room} again", session(sid)),
        Effect::Entry { room, entry: what, .. } => format!("to {room}: {}", entry(what)),
        Effect::RoomDeleted { room, entry: what, .. } => {
            format!("to {}'s sessions in {room}: {}", what.user, entry(what))
        }
        Effect::Changed { room, change: what, .. } => format!("to {room}: {}", change(what)),
        Effect::Marked { mark, .. } => {
            format!("to {}'s sessions: {} is read up to {}", mark.user, mark.room, mark.message.0)
        }
        Effect::Down { node, incarnation } => format!("n{node}/{incarnation} is down"),
        Effect::Up { node, incarnation } => format!("n{node}/{incarnation} is up"),
        Effect::SocketRooms { .. } | Effect::Broadcast { .. } => format!("{effect:?}"),
        Effect::Draining { node, draining: true } => format!("n{node} drains"),
        Effect::Draining { node, draining: false } => format!("n{node} drains no longer"),
        Effect::Presence { user, rooms: told, online, .. } => {
            format!("to {}: {user} is {}", rooms(told), if *online { "online" } else { "offline" })
        }
        #[allow(unreachable_patterns, reason = "effects that no script of today has")]
        other => format!("{other:?}"),
    }
}

fn seated(attached: &Attached) -> String {
    let Attached { holder: whose, node, incarnation, user, rooms: joined, entered, silenced, granted, .. } = attached;
    let mut text = format!("{} of {user} gets a seat on n{node}/{incarnation}, in {}", holder(whose), rooms(joined));
    if !entered.is_empty() {
        text += &format!(", entered {}", rooms(entered));
    }
    if !silenced.is_empty() {
        text += &format!(", silent in {}", rooms(silenced));
    }
    if !granted.is_empty() {
        text += &format!(", without a right in {}", rooms(granted));
    }
    if let Some(gap) = attached.gap_ms {
        text += &format!(", after {} s", gap as f64 / 1000.0);
    }
    if attached.is_kept {
        text += ", with its connection";
    }
    text
}
