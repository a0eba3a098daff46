//! Parses the lines of an export. They are validated because people edit these files, and the state machine trusts
//! every record.

use moim_raft::{
    backup::ExportSelection,
    command::{
        EXPORT_POSITION_MAX, ExportRecord, ExportedConversation, ExportedMessage, ExportedReaction, ExportedRoom, Mute,
        Namespace, Position, Room, RoomItem, User, UserItem,
    },
    propose::TEXT_BYTES_MAX,
    state::Conversation,
};

use super::{
    ExportHeader, ExportLine, FIRST_VERSION, HEADER_TYPE, LATEST_VERSION,
    fields::{Fields, check_size, missing, sorted_users},
};
use crate::{
    admin::common::size_limits::{BAN_REASON_BYTES_MAX, ROOM_DATA_BYTES_MAX, checked_profile},
    auth::claims::USER_INFO_BYTES_MAX,
    chat::{external::post_message::checked_mid, wire::payload::parse_emoji},
    json::RawJsonObject,
};

/// Maximum count of a reaction or of imported messages, low enough that sums cannot overflow.
const COUNT_MAX: u64 = 1 << 40;

/// A line with a `text` field is never a header: it is a message from another chat system, whatever its type.
pub fn is_header(json: &str) -> bool {
    let kind = format!("\"{HEADER_TYPE}\"");
    RawJsonObject::read(json).is_some_and(|line| line.get("type") == Some(&kind) && line.get("text").is_none())
}

pub fn read_header(json: &str) -> Result<ExportHeader, String> {
    read_object(json, EXPORT_POSITION_MAX, |kind, line| {
        if kind != HEADER_TYPE {
            return Err(format!("the header must have the type \"{HEADER_TYPE}\""));
        }
        let version: u64 = line.value("version")?;
        if !(FIRST_VERSION..=LATEST_VERSION).contains(&version) {
            return Err(format!(
                "the export has format version {version}, but this moim reads up to version {LATEST_VERSION}; use the \
                 version of moim that wrote it, or a newer one"
            ));
        }
        Ok(ExportHeader {
            // A cluster id has the same limits as a room name.
            cluster: line.name("cluster", Room::new)?.to_string(),
            position: line.id("position")?,
            at: line.value("at")?,
            selection: ExportSelection {
                ns: line.optional_name("ns", Namespace::new)?,
                room: line.optional_name("room", Room::new)?,
                user: line.optional_name("user", User::new)?,
            },
        })
    })
}

pub fn read_line(json: &str, header: &ExportHeader) -> Result<ExportLine, String> {
    read_object(json, header.position, |kind, line| match kind {
        "end" => Ok(ExportLine::End { records: line.value("records")? }),
        HEADER_TYPE => Err("another export begins here; import one export at a time".to_owned()),
        _ => read_record(kind, line).map(ExportLine::Record),
    })
}

/// Passes the type and the other fields of a line to `read`, which must read all of them.
fn read_object<T>(
    json: &str,
    id_max: Position,
    read: impl FnOnce(&str, &mut Fields) -> Result<T, String>,
) -> Result<T, String> {
    let object: RawJsonObject =
        serde_json::from_str(json).map_err(|error| format!("this is not a JSON object: {:.200}", error.to_string()))?;
    let mut line = Fields::new(&object, id_max);
    let parsed = read(line.value("type")?, &mut line)?;
    line.finish().map(|()| parsed)
}

fn read_record(kind: &str, line: &mut Fields) -> Result<ExportRecord, String> {
    match kind {
        "room" => {
            let ns = line.name("ns", Namespace::new)?;
            let room = line.name("room", Room::new)?;
            Ok(ExportRecord::Room { about: read_room(&room, line)?.into(), ns, room })
        }
        "deletion" => {
            let position = line.id("id")?;
            let at = line.value("at")?;
            let message = line.id("message")?;
            in_room(RoomItem::Deletion { position, at, message }, line)
        }
        "message" => in_room(RoomItem::Message(read_message(line)?), line),
        "reaction" => {
            let message = line.id("message")?;
            let user = line.name("user", User::new)?;
            let emoji = line.value("emoji")?;
            in_room(RoomItem::Reaction { message, user, emoji }, line)
        }
        "member" => {
            let user = line.name("user", User::new)?;
            let joined = line.id("joined")?;
            let at = line.value("at")?;
            in_room(RoomItem::Member { user, joined, at }, line)
        }
        "import_keys" => {
            let keys: Option<Vec<_>> = line.list("keys")?.into_iter().map(parse_import_key).collect();
            in_room(RoomItem::ImportKeys(keys.ok_or("\"keys\" contains an invalid key")?), line)
        }
        "hidden_history" => in_room(RoomItem::HiddenHistory(line.id("since")?), line),
        "mute" => in_room(RoomItem::Mute(line.name("user", User::new)?, Mute { until: line.value("until")? }), line),
        "grant" => of_user(UserItem::Grant(line.name("room", Room::new)?), line),
        "read" => {
            let message = line.position("message")?.ok_or_else(|| missing("message"))?;
            of_user(UserItem::ReadMark { room: line.name("room", Room::new)?, message }, line)
        }
        "block" => of_user(UserItem::Block(line.name("blocked", User::new)?), line),
        "profile" => {
            let info = line.json("info", USER_INFO_BYTES_MAX)?.ok_or_else(|| missing("info"))?;
            of_user(UserItem::Profile { info, seen: line.value("seen")? }, line)
        }
        "backend_profile" => {
            let info = line.json("info", TEXT_BYTES_MAX)?.as_deref().map(checked_profile).transpose()?;
            of_user(UserItem::OperatorProfile(info.flatten().ok_or_else(|| missing("info"))?), line)
        }
        "ban" => {
            let reason: String = line.value("reason")?;
            check_size("reason", &reason, BAN_REASON_BYTES_MAX)?;
            Ok(ExportRecord::Ban { user: line.name("user", User::new)?, until: line.value("until")?, reason })
        }
        _ => Err(format!("the type \"{kind:.60}\" is unknown")),
    }
}

fn in_room(item: RoomItem, line: &mut Fields) -> Result<ExportRecord, String> {
    Ok(ExportRecord::InRoom { ns: line.name("ns", Namespace::new)?, room: line.name("room", Room::new)?, item })
}

fn of_user(item: UserItem, line: &mut Fields) -> Result<ExportRecord, String> {
    Ok(ExportRecord::OfUser { ns: line.name("ns", Namespace::new)?, user: line.name("user", User::new)?, item })
}

fn read_room(room: &Room, line: &mut Fields) -> Result<ExportedRoom, String> {
    let conversation = match line.users("users")? {
        Some(users) if users.len() > 2 || !Conversation::has_room_name_prefix(room) => {
            return Err("a conversation has at most two users, and a name that begins with \"moim:\"".to_owned());
        }
        Some(users) => {
            let guests = line.users("guests")?.unwrap_or_default();
            let writers = line.users("writers")?;
            Some(ExportedConversation { users, guests, writers })
        }
        None => None,
    };
    let ranges: Vec<(&str, &str)> = line.list("imported_ranges")?;
    let mut imported_ranges = Vec::new();
    for (after, upto) in ranges {
        imported_ranges
            .push((line.parse_position("imported_ranges", after)?, line.parse_position("imported_ranges", upto)?));
    }
    Ok(ExportedRoom {
        // The import computes the digest.
        digest: 0,
        imported_ranges,
        imported: line.value::<Option<u64>>("imported")?.unwrap_or_default().min(COUNT_MAX),
        data: line.json("data", ROOM_DATA_BYTES_MAX)?.filter(|data| data != "null"),
        conversation,
        floor: line.position("expired")?.unwrap_or_default(),
        changes_floor: line.position("changes_expired")?,
        reactions_closed: line.position("reactions_closed")?.unwrap_or_default(),
    })
}

fn read_message(line: &mut Fields) -> Result<ExportedMessage, String> {
    Ok(ExportedMessage {
        id: line.id("id")?,
        at: line.value("at")?,
        user: line.author("user")?,
        text: line.json("text", TEXT_BYTES_MAX)?.ok_or_else(|| missing("text"))?,
        // Reserved field names are accepted, because earlier versions stored them and recipients never see them.
        fields: line.members("fields", TEXT_BYTES_MAX)?,
        mid: checked_mid(line.value("mid")?).map_err(|refusal| refusal.message)?,
        edited: line.value("edited")?,
        revision: line.value("revision")?,
        reactions: line.list("reactions")?.into_iter().map(checked_reaction).collect::<Result<_, _>>()?,
    })
}

fn checked_reaction(ExportedReaction { emoji, count, users }: ExportedReaction) -> Result<ExportedReaction, String> {
    let count_min = users.len().max(1) as u64;
    if !(count_min..=COUNT_MAX).contains(&count) {
        return Err(format!("a reaction with {} users cannot have the count {count}", users.len()));
    }
    Ok(ExportedReaction { emoji: parse_emoji(&emoji)?, count, users: sorted_users("reactions", users)? })
}

fn parse_import_key(key: &str) -> Option<(u64, u64)> {
    let (time, digest) = key.split_once('-')?;
    u64::from_str_radix(time, 16).ok().zip(u64::from_str_radix(digest, 16).ok())
}
