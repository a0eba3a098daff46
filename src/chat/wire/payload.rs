//! Parses and validates the payloads of clients' events.

use std::fmt::Display;

use moim_raft::command::{EMOJI_BYTES_MAX, MID_CHARS_MAX, Position, Room, User};

use serde_json::value::RawValue;

use super::refusal::Refused;
use crate::json::{self, Object, shortest};

/// Number of entries or users in one page, if the client sets no limit.
const PAGE_DEFAULT: usize = 100;
pub const PAGE_MAX: usize = 1000;
/// Maximum number of users that one request names.
const NAMES_MAX: usize = 100;

/// Members of a message that the server writes itself.
const SERVERS: [&str; 7] = ["room", "user", "text", "id", "at", "mid", "moim"];
/// Prefix of all other names that are reserved for the server.
const SERVERS_PREFIX: &str = "moim";

/// The first argument of an event.
pub struct EventPayload<'a> {
    event: &'a str,
    /// `None` when there is no argument, or `null`.
    json: Option<&'a str>,
    object: Option<Object<'a>>,
    /// Resolves a name to the room that it refers to.
    meant: &'a (dyn Fn(Room) -> Room + Sync),
}

/// A message as its sender wrote it.
#[derive(Debug, PartialEq, Eq)]
pub struct SentMessage {
    /// Any JSON value.
    pub text: String,
    /// The other members of the object, as JSON without its braces.
    pub fields: String,
    pub mid: Option<String>,
}

impl<'a> EventPayload<'a> {
    pub fn new(event: &'a str, json: Option<&'a str>, meant: &'a (dyn Fn(Room) -> Room + Sync)) -> Self {
        let json = json.filter(|json| *json != "null");
        Self { event, json, object: json.and_then(Object::read), meant }
    }

    pub fn event(&self) -> &'a str {
        self.event
    }

    pub fn is_too_deep(&self) -> bool {
        self.json.is_some_and(json::is_too_deep)
    }

    /// Name of the room, which is the whole payload or the member `room` of an object.
    pub fn room(&self) -> Result<Room, Refused> {
        let json = match &self.object {
            Some(object) => object.given("room"),
            None => self.json,
        };
        let json = json.ok_or_else(|| self.wrong("room is missing"))?;
        let name = self.text("room", json)?;
        Room::new(&name).map(self.meant).ok_or_else(|| Refused::room_name(&name))
    }

    /// True if the request is for this session alone (`only: "session"`), and not for its user.
    pub fn is_for_session(&self) -> Result<bool, Refused> {
        match self.given("only").map(json::text) {
            None => Ok(false),
            Some(Ok(only)) if only == "session" => Ok(true),
            Some(_) => Err(self.wrong("only can be \"session\", or be left out")),
        }
    }

    /// Reads the member `name` as the name of a user.
    pub fn user(&self, name: &str) -> Result<Option<User>, Refused> {
        let Some(json) = self.given(name) else { return Ok(None) };
        let user = User::new(self.text(name, json)?);
        user.map(Some).ok_or_else(|| self.wrong(format_args!("{name} is no user's name")))
    }

    /// The users in the member `names`.
    pub fn names(&self) -> Result<Option<Vec<User>>, Refused> {
        let Some(json) = self.given("names") else { return Ok(None) };
        let names = serde_json::from_str::<Vec<&RawValue>>(json).ok().filter(|names| names.len() <= NAMES_MAX);
        let users = names.and_then(|names| names.iter().map(|name| User::new(json::text(name.get()).ok()?)).collect());
        users.map(Some).ok_or_else(|| self.wrong(format_args!("names is no array of up to {NAMES_MAX} users' names")))
    }

    /// True if the request names a user with `to`, and no room.
    pub fn is_direct(&self) -> bool {
        self.given("to").is_some() && self.given("room").is_none()
    }

    /// The members `room` and `id`.
    pub fn message_in_room(&self) -> Result<(Room, Position), Refused> {
        Ok((self.room()?, self.id("id")?.ok_or_else(|| self.wrong("id is missing"))?))
    }

    /// The member `emoji`.
    pub fn emoji(&self) -> Result<String, Refused> {
        let json = self.given("emoji").ok_or_else(|| self.wrong("emoji is missing"))?;
        let is_emoji = |text: &String| (1..=EMOJI_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
        let wrong =
            || self.wrong(format_args!("emoji is no text of 1 to {EMOJI_BYTES_MAX} bytes without control characters"));
        serde_json::from_str(json).ok().filter(is_emoji).ok_or_else(wrong)
    }

    /// Reads the member `name` as the id of a message.
    pub fn id(&self, name: &str) -> Result<Option<Position>, Refused> {
        let Some(json) = self.given(name) else { return Ok(None) };
        let id = self.text(name, json)?.parse();
        id.map(Some).map_err(|()| self.wrong(format_args!("{name} is no message's id, such as \"000000000mk\"")))
    }

    /// The member `token`, a string.
    pub fn token(&self) -> Result<String, Refused> {
        let json = self.given("token").ok_or_else(|| self.wrong("token is missing"))?;
        serde_json::from_str(json).map_err(|_| self.wrong("token is no string"))
    }

    /// The page size that the client requests, capped at `PAGE_SIZE_MAX`.
    pub fn limit(&self) -> Result<usize, Refused> {
        self.limit_or(PAGE_DEFAULT)
    }

    /// The same as [`Self::limit`], with another default.
    pub fn limit_or(&self, default: usize) -> Result<usize, Refused> {
        let limit = self.given("limit").map(|json| json::text(json).ok().and_then(|digits| digits.parse().ok()));
        match limit {
            None => Ok(default),
            Some(Some(limit @ 1..)) => Ok(PAGE_MAX.min(limit)),
            Some(_) => Err(self.wrong("limit is not a whole number above 0")),
        }
    }

    /// True if the member `name` is `true`.
    pub fn asks_for(&self, name: &str) -> bool {
        self.given(name) == Some("true")
    }

    /// Reads the member `name` as `true` or `false`. Another value is refused, because a guess could do the opposite of what the
    /// client wants.
    pub fn switch(&self, name: &str) -> Result<bool, Refused> {
        let wrong = |_| self.wrong(format_args!("{name} is neither true nor false"));
        self.given(name).map_or(Ok(false), |json| json.parse().map_err(wrong))
    }

    /// True if there is a member `name`, even one that is `null`.
    pub fn has(&self, name: &str) -> bool {
        self.object.as_ref().is_some_and(|object| object.get(name).is_some())
    }

    /// Reads a message of at most `bytes_max` bytes: see [`IncomingMessage::check_size`].
    pub fn message(&self, bytes_max: usize) -> Result<(Room, SentMessage), Refused> {
        self.object.as_ref().ok_or_else(|| self.wrong("room and text are missing"))?;
        Ok((self.room()?, self.said(None, bytes_max)?))
    }

    /// Reads a direct message. `to` does not become one of its fields.
    pub fn direct_message(&self, bytes_max: usize) -> Result<SentMessage, Refused> {
        self.said(Some("to"), bytes_max)
    }

    /// Reads the new text and fields of an edit. A `mid` belongs to the original message, and is ignored.
    pub fn new_text(&self, bytes_max: usize) -> Result<SentMessage, Refused> {
        self.said(Some("mid"), bytes_max)
    }

    fn said(&self, ignored: Option<&str>, bytes_max: usize) -> Result<SentMessage, Refused> {
        let object = self.object.as_ref().ok_or_else(|| self.wrong("text is missing"))?;
        let text = object.get("text").ok_or_else(|| self.wrong("text is missing"))?;
        let mid = if ignored == Some("mid") { None } else { mid(object).map_err(|wrong| self.wrong(wrong))? };
        let fields = fields(object.members().filter(|(name, _)| Some(*name) != ignored));
        SentMessage { text: text.to_owned(), fields: fields.map_err(|wrong| self.wrong(wrong))?, mid }.within(bytes_max)
    }

    /// All members except `room` and `user`, as JSON without braces. A relayed event carries them.
    pub fn others(&self) -> String {
        let members = self.object.iter().flat_map(Object::members).filter(|(name, _)| !["room", "user"].contains(name));
        joined(members)
    }

    /// JSON of a member that exists and is not `null`.
    fn given(&self, name: &str) -> Option<&'a str> {
        self.object.as_ref()?.given(name)
    }

    fn text(&self, name: &str, json: &str) -> Result<String, Refused> {
        json::text(json).map_err(|other| self.wrong(format_args!("{name} is {other} instead of text")))
    }

    pub fn wrong(&self, wrong: impl Display) -> Refused {
        Refused::bad_request(self.event, wrong)
    }
}

impl SentMessage {
    /// Refuses a message above `bytes_max`. Its text and other members count together, as minified JSON. If the JSON is
    /// too long as the sender's library wrote it, white space and unnecessary escapes are removed.
    pub fn within(self, bytes_max: usize) -> Result<Self, Refused> {
        if self.bytes() <= bytes_max {
            return Ok(self);
        }
        let message = Self { text: shortest(&self.text), fields: shortest(&self.fields), ..self };
        match message.bytes() {
            bytes if bytes > bytes_max => Err(Refused::too_large(bytes, bytes_max)),
            _ => Ok(message),
        }
    }

    fn bytes(&self) -> usize {
        self.text.len() + self.fields.len()
    }
}

/// The `mid` of a message's object, or the reason why it is invalid.
pub fn mid(object: &Object) -> Result<Option<String>, String> {
    let Some(json) = object.given("mid") else { return Ok(None) };
    let mid = serde_json::from_str::<String>(json).ok();
    let mid = mid.filter(|mid| (1..=MID_CHARS_MAX).contains(&mid.chars().count()));
    mid.map(Some).ok_or_else(|| format!("mid is not a string of 1 to {MID_CHARS_MAX} characters"))
}

/// The custom members of a message's object, which the server only forwards, or the reason why one is invalid.
pub fn fields<'a>(members: impl Iterator<Item = (&'a str, &'a str)>) -> Result<String, String> {
    let own: Vec<_> = members.filter(|(name, _)| !SERVERS.contains(name)).collect();
    match own.iter().find(|(name, _)| name.starts_with(SERVERS_PREFIX)) {
        Some((name, _)) => Err(format!("{name} is a name for the server's own use, as are all that begin with moim")),
        None => Ok(joined(own.into_iter())),
    }
}

/// True for a member of a message that only the server writes.
pub fn is_servers(name: &str) -> bool {
    SERVERS.contains(&name) || name.starts_with(SERVERS_PREFIX)
}

/// Members of an object as JSON, without its braces.
pub fn joined<'a>(members: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    members.map(|(name, json)| format!("\"{name}\":{json}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests;
