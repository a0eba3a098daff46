//! Parses and validates the payloads of client events. *Member* and *field* both mean an entry of a JSON object.

use std::fmt::Display;

use moim_raft::command::{EMOJI_BYTES_MAX, MID_CHARS_MAX, Position, Room, User};

use serde_json::value::RawValue;

use super::{message_rules::MessageRules, refusal::ChatRefusal};
use crate::{
    json::{self, RawJsonObject},
    protocol::EventKind,
};

const PAGE_SIZE_DEFAULT: usize = 100;
pub const PAGE_SIZE_MAX: usize = 1000;
const NAMES_PER_QUERY_MAX: usize = 100;

/// The members of a message that the server writes itself.
pub(super) const RESERVED_MESSAGE_FIELDS: [&str; 7] = ["room", "user", "text", "id", "at", "mid", "moim"];
/// Members with this prefix are reserved for the server too.
const RESERVED_FIELD_PREFIX: &str = "moim";

/// The first argument of an event.
pub struct EventPayload<'a> {
    event: &'a str,
    /// The `relay` setting: the events that are passed on to a room without being stored.
    relay: &'a [String],
    /// `None` when there is no argument, or `null`.
    json: Option<&'a str>,
    /// `json` parsed, if it is an object.
    object: Option<RawJsonObject<'a>>,
    /// Converts a room name as the client wrote it to the form that is stored.
    canonical_room: &'a (dyn Fn(Room) -> Room + Sync),
}

/// A message as its sender wrote it.
#[derive(Debug, PartialEq, Eq)]
pub struct IncomingMessage {
    /// The text, as JSON.
    pub text: String,
    /// The other members of the object, as JSON without its braces.
    pub fields: String,
    /// The sender's idempotency key.
    pub mid: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MessageKind {
    Room,
    /// `to` names the recipient, and does not become a custom field.
    Direct,
    /// A `mid` belongs to the original message, and is ignored.
    Edit,
}

impl<'a> EventPayload<'a> {
    pub fn new(
        event: &'a str,
        json: Option<&'a str>,
        relay: &'a [String],
        canonical_room: &'a (dyn Fn(Room) -> Room + Sync),
    ) -> Self {
        let json = json.filter(|json| *json != "null");
        Self { event, relay, json, object: json.and_then(RawJsonObject::read), canonical_room }
    }

    pub fn event_name(&self) -> &'a str {
        self.event
    }

    /// Returns `None` if the event is neither a chat event nor relayed.
    pub fn kind(&self) -> Option<EventKind> {
        EventKind::classify(self.event, self.is_direct(), self.relay)
    }

    pub fn is_too_deep(&self) -> bool {
        self.json.is_some_and(json::is_nested_too_deep)
    }

    /// The room's name, which is either the whole payload or its `room` member.
    pub fn room(&self) -> Result<Room, ChatRefusal> {
        let json = match &self.object {
            Some(object) => object.get_non_null("room"),
            None => self.json,
        };
        let json = json.ok_or_else(|| self.bad_request("room is missing"))?;
        let name = self.parse_text("room", json)?;
        Room::new(&name).map(self.canonical_room).ok_or_else(|| ChatRefusal::bad_room_name(&name))
    }

    /// True if the request applies to this session alone (`only: "session"`) rather than to its user.
    pub fn is_session_only(&self) -> Result<bool, ChatRefusal> {
        match self.non_null_field("only").map(json::name_from_json) {
            None => Ok(false),
            Some(Ok(only)) if only == "session" => Ok(true),
            Some(_) => Err(self.bad_request("only can be \"session\", or be left out")),
        }
    }

    /// The `silence` member of a session-only `leave`, which defaults to true. `mute` is its older name.
    pub fn mutes_room(&self) -> Result<bool, ChatRefusal> {
        let name = ["silence", "mute"].into_iter().find(|name| self.non_null_field(name).is_some());
        name.map_or(Ok(true), |name| self.strict_bool_field(name))
    }

    pub fn user_field(&self, name: &str) -> Result<Option<User>, ChatRefusal> {
        let Some(json) = self.non_null_field(name) else { return Ok(None) };
        let user = User::new(self.parse_text(name, json)?);
        user.map(Some).ok_or_else(|| self.bad_request(format_args!("{name} is no user's name")))
    }

    pub fn user_names(&self) -> Result<Option<Vec<User>>, ChatRefusal> {
        self.list("names", "users' names", |name| User::new(name))
    }

    pub(crate) fn room_names(&self) -> Result<Option<Vec<Room>>, ChatRefusal> {
        self.list("names", "rooms' names", |name| Room::new(name).map(self.canonical_room))
    }

    pub(crate) fn message_ids(&self, field: &str) -> Result<Option<Vec<Position>>, ChatRefusal> {
        self.list(field, "messages' ids", |id| id.parse().ok())
    }

    fn list<T>(
        &self,
        field: &str,
        items: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<Vec<T>>, ChatRefusal> {
        let Some(json) = self.non_null_field(field) else { return Ok(None) };
        let invalid = || self.bad_request(format_args!("{field} is no array of up to {NAMES_PER_QUERY_MAX} {items}"));
        let raw_names: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| invalid())?;
        if raw_names.len() > NAMES_PER_QUERY_MAX {
            return Err(invalid());
        }
        let mut names = Vec::with_capacity(raw_names.len());
        for raw_name in raw_names {
            let name = json::name_from_json(raw_name.get()).map_err(|_| invalid())?;
            names.push(parse(&name).ok_or_else(invalid)?);
        }
        Ok(Some(names))
    }

    /// True if the request names a user with `to`, and no room.
    pub fn is_direct(&self) -> bool {
        self.non_null_field("to").is_some() && self.non_null_field("room").is_none()
    }

    pub fn room_and_message_id(&self) -> Result<(Room, Position), ChatRefusal> {
        let room = self.room()?;
        let id = self.message_id("id")?.ok_or_else(|| self.bad_request("id is missing"))?;
        Ok((room, id))
    }

    pub fn emoji(&self) -> Result<String, ChatRefusal> {
        let json = self.non_null_field("emoji").ok_or_else(|| self.bad_request("emoji is missing"))?;
        let text = serde_json::from_str::<String>(json).unwrap_or_default();
        parse_emoji(&text).map_err(|problem| self.bad_request(problem))
    }

    pub fn message_id(&self, name: &str) -> Result<Option<Position>, ChatRefusal> {
        let Some(json) = self.non_null_field(name) else { return Ok(None) };
        let id = self.parse_text(name, json)?.parse();
        id.map(Some).map_err(|()| self.bad_request(format_args!("{name} is no message's id, such as \"000000000mk\"")))
    }

    pub(crate) fn cursor<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ChatRefusal> {
        let Some(json) = self.non_null_field(name) else { return Ok(None) };
        let cursor = self.parse_text(name, json)?.parse();
        cursor.map(Some).map_err(|_| self.bad_request(format_args!("{name} is not the \"next\" of a page")))
    }

    pub fn token(&self) -> Result<String, ChatRefusal> {
        let json = self.non_null_field("token").ok_or_else(|| self.bad_request("token is missing"))?;
        serde_json::from_str(json).map_err(|_| self.bad_request("token is no string"))
    }

    pub fn page_size(&self) -> Result<usize, ChatRefusal> {
        self.page_size_or(PAGE_SIZE_DEFAULT)
    }

    pub fn page_size_or(&self, default: usize) -> Result<usize, ChatRefusal> {
        let Some(json) = self.non_null_field("limit") else { return Ok(default) };
        match json::name_from_json(json).ok().and_then(|digits| digits.parse().ok()) {
            Some(limit @ 1..) => Ok(PAGE_SIZE_MAX.min(limit)),
            _ => Err(self.bad_request("limit is not a whole number above 0")),
        }
    }

    pub fn is_field_true(&self, name: &str) -> bool {
        self.non_null_field(name) == Some("true")
    }

    /// Unlike [`Self::is_field_true`], refuses a non-boolean, because a guess could do the opposite of what was meant.
    pub fn strict_bool_field(&self, name: &str) -> Result<bool, ChatRefusal> {
        let Some(json) = self.non_null_field(name) else { return Ok(false) };
        json.parse().map_err(|_| self.bad_request(format_args!("{name} is neither true nor false")))
    }

    /// True if the member `name` exists, even if it is `null`.
    pub fn has_field(&self, name: &str) -> bool {
        self.object.as_ref().is_some_and(|object| object.get(name).is_some())
    }

    pub fn room_message(&self, rules: MessageRules) -> Result<(Room, IncomingMessage), ChatRefusal> {
        if self.object.is_none() {
            return Err(self.bad_request("room and text are missing"));
        }
        Ok((self.room()?, self.parse_message(MessageKind::Room, rules)?))
    }

    pub fn direct_message(&self, rules: MessageRules) -> Result<IncomingMessage, ChatRefusal> {
        self.parse_message(MessageKind::Direct, rules)
    }

    pub fn edited_message(&self, rules: MessageRules) -> Result<IncomingMessage, ChatRefusal> {
        self.parse_message(MessageKind::Edit, rules)
    }

    fn parse_message(&self, kind: MessageKind, rules: MessageRules) -> Result<IncomingMessage, ChatRefusal> {
        let object = self.object.as_ref().ok_or_else(|| self.bad_request("text is missing"))?;
        let text = object.get("text").ok_or_else(|| self.bad_request("text is missing"))?;
        let mid = match kind {
            MessageKind::Room | MessageKind::Direct => {
                parse_mid(object).map_err(|problem| self.bad_request(problem))?
            }
            MessageKind::Edit => None,
        };
        let is_recipient = |name: &str| kind == MessageKind::Direct && name == "to";
        let members = object.members().filter(|(name, _)| !is_recipient(name));
        let fields = custom_message_fields(members).map_err(|problem| self.bad_request(problem))?;
        rules.check(IncomingMessage { text: text.to_owned(), fields, mid })
    }

    /// The members that a relayed event carries: all but `room` and `user`, as JSON without braces.
    pub fn relayed_fields(&self) -> String {
        let members =
            self.object.iter().flat_map(RawJsonObject::members).filter(|(name, _)| !["room", "user"].contains(name));
        join_json_members(members)
    }

    fn non_null_field(&self, name: &str) -> Option<&'a str> {
        self.object.as_ref()?.get_non_null(name)
    }

    fn parse_text(&self, name: &str, json: &str) -> Result<String, ChatRefusal> {
        json::name_from_json(json).map_err(|other| self.bad_request(format_args!("{name} is {other} instead of text")))
    }

    pub fn bad_request(&self, problem: impl Display) -> ChatRefusal {
        ChatRefusal::bad_payload(self.event, self.kind(), problem)
    }
}

pub fn parse_emoji(text: &str) -> Result<String, String> {
    if (1..=EMOJI_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        Err(format!("emoji is no text of 1 to {EMOJI_BYTES_MAX} bytes without control characters"))
    }
}

pub fn parse_mid(object: &RawJsonObject) -> Result<Option<String>, String> {
    let Some(json) = object.get_non_null("mid") else { return Ok(None) };
    let mid = serde_json::from_str::<String>(json).ok();
    let mid = mid.filter(|mid| (1..=MID_CHARS_MAX).contains(&mid.chars().count()));
    mid.map(Some).ok_or_else(|| format!("mid is not a string of 1 to {MID_CHARS_MAX} characters"))
}

/// Returns a message's custom members as JSON without braces. `RESERVED_MESSAGE_FIELDS` are skipped, but any other
/// name with the reserved prefix is an error.
pub fn custom_message_fields<'a>(members: impl Iterator<Item = (&'a str, &'a str)>) -> Result<String, String> {
    let custom: Vec<_> = members.filter(|(name, _)| !RESERVED_MESSAGE_FIELDS.contains(name)).collect();
    match custom.iter().find(|(name, _)| name.starts_with(RESERVED_FIELD_PREFIX)) {
        Some((name, _)) => Err(format!("{name} is a name for the server's own use, as are all that begin with moim")),
        None => Ok(join_json_members(custom.into_iter())),
    }
}

/// Like [`custom_message_fields`], for the application's `fields` object, where every reserved name is an error.
pub fn parse_custom_fields(json: &str) -> Result<String, ChatRefusal> {
    let object = RawJsonObject::read(json)
        .ok_or_else(|| ChatRefusal::invalid_request("fields is an object, such as { \"type\": \"note\" }"))?;
    match object.members().find(|(name, _)| is_reserved_field(name)) {
        Some((name, _)) => {
            Err(ChatRefusal::invalid_request(format!("fields cannot have {name:?}: the server writes it")))
        }
        None => Ok(join_json_members(object.members())),
    }
}

pub fn is_reserved_field(name: &str) -> bool {
    RESERVED_MESSAGE_FIELDS.contains(&name) || name.starts_with(RESERVED_FIELD_PREFIX)
}

/// Encodes pairs of a name and a JSON value as an object without its braces.
pub fn join_json_members<'a>(members: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    members.map(|(name, json)| format!("\"{name}\":{json}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
