//! Writes the lines of an export.

use std::io::{self, Write};

use moim_raft::command::{
    ExportRecord, ExportedMessage, ExportedRoom, Namespace, Position, Room, RoomItem, User, UserItem,
};
use serde::Serialize;
use serde_json::value::RawValue;

use super::{ExportHeader, FIRST_VERSION, HEADER_TYPE, LATEST_VERSION};
use crate::json::{minify_json, readable_json};

pub fn write_header(out: &mut impl Write, header: &ExportHeader) -> io::Result<()> {
    write_header_of_version(out, header, FIRST_VERSION)
}

pub(crate) fn write_latest_header(out: &mut impl Write, header: &ExportHeader) -> io::Result<()> {
    write_header_of_version(out, header, LATEST_VERSION)
}

fn write_header_of_version(out: &mut impl Write, header: &ExportHeader, version: u64) -> io::Result<()> {
    let ExportHeader { cluster, position, at, selection } = header;
    Line::begin(out, HEADER_TYPE)?
        .field("version", version)?
        .field("cluster", cluster)?
        .id("position", *position)?
        .field("at", at)?
        .optional("ns", selection.ns.as_ref())?
        .optional("room", selection.room.as_ref())?
        .optional("user", selection.user.as_ref())?
        .end()
}

pub fn write_end(out: &mut impl Write, records: u64) -> io::Result<()> {
    Line::begin(out, "end")?.field("records", records)?.end()
}

pub fn write_record(out: &mut impl Write, record: &ExportRecord) -> io::Result<()> {
    let line = match record {
        ExportRecord::Room { ns, room, about } => {
            room_fields(Line::begin(out, "room")?.field("ns", ns)?.field("room", room)?, about)
        }
        ExportRecord::InRoom { ns, room, item } => room_item(out, ns, room, item),
        ExportRecord::OfUser { ns, user, item } => user_item(out, ns, user, item),
        ExportRecord::Ban { user, until, reason } => {
            Line::begin(out, "ban")?.field("user", user)?.field("until", until)?.field("reason", reason)
        }
    };
    line?.end()
}

fn room_fields<W: Write>(line: Line<W>, about: &ExportedRoom) -> io::Result<Line<W>> {
    let if_nonzero = |position: Position| (position > Position(0)).then(|| position.to_string());
    let conversation = about.conversation.as_ref();
    let ranges: Vec<_> =
        about.imported_ranges.iter().map(|(after, upto)| [after, upto].map(Position::to_string)).collect();
    line.json("data", about.data.as_deref())?
        .optional("users", conversation.map(|direct| &direct.users))?
        .list("guests", conversation.map_or(&[][..], |direct| &direct.guests))?
        .optional("writers", conversation.and_then(|direct| direct.writers.as_ref()))?
        .optional("expired", if_nonzero(about.floor))?
        .optional("changes_expired", about.changes_floor.as_ref().map(Position::to_string))?
        .optional("reactions_closed", if_nonzero(about.reactions_closed))?
        .optional("imported", (about.imported > 0).then_some(about.imported))?
        .list("imported_ranges", &ranges)
}

fn room_item<W: Write>(out: W, ns: &Namespace, room: &Room, item: &RoomItem) -> io::Result<Line<W>> {
    let begin = |kind| Line::begin(out, kind)?.field("ns", ns)?.field("room", room);
    match item {
        RoomItem::Deletion { position, at, message } => {
            begin("deletion")?.id("id", *position)?.field("at", at)?.id("message", *message)
        }
        RoomItem::Message(message) => message_fields(begin("message")?, message),
        RoomItem::Reaction { message, user, emoji } => {
            begin("reaction")?.id("message", *message)?.field("user", user)?.field("emoji", emoji)
        }
        RoomItem::Member { user, joined, at } => {
            begin("member")?.field("user", user)?.id("joined", *joined)?.optional("at", *at)
        }
        RoomItem::HiddenHistory(since) => begin("hidden_history")?.id("since", *since),
        RoomItem::Mute(user, mute) => begin("mute")?.field("user", user)?.field("until", mute.until),
        // The keys are strings, because many JSON libraries would round 64-bit numbers.
        RoomItem::ImportKeys(keys) => {
            let keys: Vec<String> = keys.iter().map(|(time, digest)| format!("{time:x}-{digest:x}")).collect();
            begin("import_keys")?.field("keys", keys)
        }
    }
}

fn message_fields<W: Write>(line: Line<W>, message: &ExportedMessage) -> io::Result<Line<W>> {
    let ExportedMessage { id, at, user, text, fields, mid, edited, revision, reactions } = message;
    let fields_object = if fields.is_empty() { None } else { Some(format!("{{{fields}}}")) };
    line.id("id", *id)?
        .field("at", at)?
        .field("user", user.name())?
        .json("text", Some(text))?
        .json("fields", fields_object.as_deref())?
        .optional("mid", mid.as_ref())?
        .optional("edited", *edited)?
        .optional("revision", *revision)?
        .list("reactions", reactions)
}

fn user_item<W: Write>(out: W, ns: &Namespace, user: &User, item: &UserItem) -> io::Result<Line<W>> {
    let begin = |kind| Line::begin(out, kind)?.field("ns", ns)?.field("user", user);
    match item {
        UserItem::Grant(room) => begin("grant")?.field("room", room),
        UserItem::ReadMark { room, message } => begin("read")?.field("room", room)?.id("message", *message),
        UserItem::Block(other) => begin("block")?.field("blocked", other),
        UserItem::Profile { info, seen } => begin("profile")?.json("info", Some(info))?.optional("seen", *seen),
        UserItem::OperatorProfile(info) => begin("backend_profile")?.json("info", Some(info)),
    }
}

/// A JSON object that is being written.
struct Line<W>(W);

impl<W: Write> Line<W> {
    fn begin(mut out: W, kind: &str) -> io::Result<Self> {
        write!(out, "{{\"type\":\"{kind}\"")?;
        Ok(Self(out))
    }

    fn field(mut self, name: &str, value: impl Serialize) -> io::Result<Self> {
        write!(self.0, ",\"{name}\":")?;
        serde_json::to_writer(&mut self.0, &value)?;
        Ok(self)
    }

    fn optional(self, name: &str, value: Option<impl Serialize>) -> io::Result<Self> {
        if value.is_some() { self.field(name, value) } else { Ok(self) }
    }

    fn list(self, name: &str, items: &[impl Serialize]) -> io::Result<Self> {
        if items.is_empty() { Ok(self) } else { self.field(name, items) }
    }

    fn id(mut self, name: &str, id: Position) -> io::Result<Self> {
        write!(self.0, ",\"{name}\":\"{id}\"")?;
        Ok(self)
    }

    /// Writes stored JSON, if any, on one line. [`readable_json`] replaces the values that common parsers reject.
    fn json(mut self, name: &str, json: Option<&str>) -> io::Result<Self> {
        let Some(stored) = json else { return Ok(self) };
        let readable = readable_json(stored);
        let json = readable.as_deref().map_or(stored, RawValue::get);
        // Searching twice for one character uses `memchr`, which is faster than searching once for either character.
        if json.contains('\n') || json.contains('\r') {
            write!(self.0, ",\"{name}\":{}", minify_json(json))?;
        } else {
            write!(self.0, ",\"{name}\":{json}")?;
        }
        Ok(self)
    }

    fn end(mut self) -> io::Result<()> {
        self.0.write_all(b"}\n")
    }
}
