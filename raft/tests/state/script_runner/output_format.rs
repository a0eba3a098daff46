//! Formats replies, effects and entries as text, for the output of golden scripts.

use moim_raft::command::{
    AttachedSession, Effect, MessageChange, Reply, Room, RoomEntry, RoomEntryBody, SessionEpoch, Sid, Stamp,
};

pub const SCRIPT_START_TIME: Stamp = 1_700_000_000_000;

pub fn format_time(at: Stamp) -> String {
    format!("{}s", (at.saturating_sub(SCRIPT_START_TIME)) as f64 / 1000.0)
}

pub fn sid_as_text(sid: &Sid) -> &str {
    let padding = '_';
    sid.as_str().trim_end_matches(padding)
}

pub fn format_session_epoch(epoch: &SessionEpoch) -> String {
    format!("{}#{}", sid_as_text(&epoch.sid), epoch.generation)
}

pub fn format_rooms(rooms: &[Room]) -> String {
    format!("[{}]", rooms.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
}

pub fn format_reply(reply: &Reply) -> String {
    match reply {
        Reply::Done => "done".to_owned(),
        Reply::Refused(why) => format!("refused: {why:?}"),
        Reply::Seated { generation, first } => format!("generation {generation}, first position {}", first.0),
        Reply::Joined { count } => format!("{count} members"),
        Reply::Published { position, at } => format!("id {}, at {}", position.0, format_time(*at)),
        Reply::Unfinished => "unfinished".to_owned(),
        Reply::Direct { room, position, .. } => format!("id {}, in {}", position.0, format_rooms(room.as_slice())),
        Reply::Edited { message, at } => format!("id {}, edited at {}", message.0, format_time(*at)),
        Reply::ReactionsRemoved(count) => format!("{count} removed"),
        Reply::Reacted(counts) => format!("{counts:?}"),
        Reply::RecordsImported(outcome) => format!("{outcome:?}"),
        Reply::Imported(outcome) | Reply::ImportedWithIds { outcome, .. } => format!("{outcome:?}"),
    }
}

pub fn format_room_entry(entry: &RoomEntry) -> String {
    let position = entry.position.0;
    let user = entry.user.name().unwrap_or("the server");
    match &entry.what {
        RoomEntryBody::Message { text, mid: None } => format!("{position} {user}: {text}"),
        RoomEntryBody::Message { text, mid: Some(mid) } => format!("{position} {user}: {text} (mid {mid})"),
        RoomEntryBody::Joined => format!("{position} {user} joined"),
        RoomEntryBody::Left => format!("{position} {user} left"),
        RoomEntryBody::Object { text, fields, .. } => format!("{position} {user}: {text} with {fields}"),
        RoomEntryBody::Deleted { message } => format!("{position} message {} is deleted", message.0),
        RoomEntryBody::Changed { text, edited: None, .. } => format!("{position} {user}: {text}"),
        RoomEntryBody::Changed { text, edited: Some(at), .. } => {
            format!("{position} {user}: {text} (edited at {})", format_time(*at))
        }
    }
}

pub fn format_message_change(change: &MessageChange) -> String {
    match change {
        MessageChange::Edited { message, .. } => format_room_entry(message),
        MessageChange::Reacted { message, reactions, .. } => {
            format!("message {} has {:?}, own: {:?}", message.0, reactions.counts, reactions.mine)
        }
    }
}

pub fn format_effect(effect: &Effect) -> String {
    match effect {
        Effect::Seated(attached) => format_attached_session(attached),
        Effect::Unseated { holder: epoch, why, .. } => {
            format!("{} has no seat any more: {why:?}", format_session_epoch(epoch))
        }
        Effect::Member { user, room, joined: true, .. } => format!("{user}'s sessions receive in {room}"),
        Effect::Member { user, room, joined: false, .. } => format!("{user}'s sessions receive no longer in {room}"),
        Effect::Granted { user, room, .. } => format!("{user}'s sessions need no right in {room}"),
        Effect::Entered { sid, room, entered: true, .. } => format!("{} alone receives in {room}", sid_as_text(sid)),
        Effect::Entered { sid, room, entered: false, .. } => {
            format!("{} alone receives no longer in {room}", sid_as_text(sid))
        }
        Effect::Silenced { sid, room, silenced: true, .. } => {
            format!("{} alone receives no longer in {room}, where its user stays", sid_as_text(sid))
        }
        Effect::Silenced { sid, room, silenced: false, .. } => {
            format!("{} receives in {room} again", sid_as_text(sid))
        }
        Effect::Entry { room, entry, .. } => format!("to {room}: {}", format_room_entry(entry)),
        Effect::RoomDeleted { room, entry, .. } => {
            format!("to {}'s sessions in {room}: {}", entry.user, format_room_entry(entry))
        }
        Effect::Changed { room, change, .. } => format!("to {room}: {}", format_message_change(change)),
        Effect::Marked { mark, .. } => {
            format!("to {}'s sessions: {} is read up to {}", mark.user, mark.room, mark.message.0)
        }
        Effect::Expired { room, floor, .. } => format!("to {room}: messages up to {} have expired", floor.0),
        Effect::ReceiptsSwitched { room, members, .. } => format!("to {room}: receipts switch at {members} members"),
        Effect::Down { node, incarnation } => format!("n{node}/{incarnation} is down"),
        Effect::Up { node, incarnation } => format!("n{node}/{incarnation} is up"),
        Effect::SocketRooms { .. } | Effect::Broadcast { .. } | Effect::Emit { .. } => format!("{effect:?}"),
        Effect::Draining { node, draining: true } => format!("n{node} drains"),
        Effect::Draining { node, draining: false } => format!("n{node} drains no longer"),
        Effect::Presence { user, rooms: notified, online, .. } => {
            format!("to {}: {user} is {}", format_rooms(notified), if *online { "online" } else { "offline" })
        }
        #[allow(unreachable_patterns, reason = "for effects that no script produces yet")]
        other => format!("{other:?}"),
    }
}

fn format_attached_session(attached: &AttachedSession) -> String {
    let AttachedSession { holder: epoch, node, incarnation, user, rooms: joined, entered, silenced, granted, .. } =
        attached;
    let mut text = format!(
        "{} of {user} gets a seat on n{node}/{incarnation}, in {}",
        format_session_epoch(epoch),
        format_rooms(joined)
    );
    if !entered.is_empty() {
        text += &format!(", entered {}", format_rooms(entered));
    }
    if !silenced.is_empty() {
        text += &format!(", silent in {}", format_rooms(silenced));
    }
    if !granted.is_empty() {
        text += &format!(", without a right in {}", format_rooms(granted));
    }
    if let Some(gap) = attached.gap_ms {
        text += &format!(", after {} s", gap as f64 / 1000.0);
    }
    if attached.is_kept {
        text += ", with its connection";
    }
    text
}
