//! The errors for refused events. Each has a stable code for programs, and a message that tells developers what to do.

use std::{borrow::Cow, fmt::Display};

use moim_raft::command::Refusal;

use crate::{
    config::Ability,
    protocol::{EventKind, reserved_names},
    socketio::invalid_name_message,
};

const REFUSAL_QUOTE_CHARS_MAX: usize = 64;

/// The error response to a request. `Code` is generic because the application's backend supplies its own codes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChatRefusal<Code = &'static str> {
    pub code: Code,
    pub message: Cow<'static, str>,
    /// True if the same request can succeed later.
    pub retry: bool,
}

pub const NOT_MEMBER_REFUSAL: ChatRefusal = permanent("not_member", "join the room first");
pub const FORBIDDEN_IN_ROOM: ChatRefusal = permanent("forbidden", "this client has no right to do this in this room");
pub const FORBIDDEN_CONVERSATION: ChatRefusal = permanent(
    "forbidden",
    "this client has no right to write to this user, or to join this room; a conversation that has ended begins again with a message that has \"to\"",
);
pub const USER_PATTERN_OPENS_NO_ROOM: ChatRefusal = permanent(
    "forbidden",
    "a right that begins with @ is for direct messages, and opens no room; send a message with \"to\" and the user's name instead of \"room\"",
);
pub const READ_ONLY_TOKEN: ChatRefusal = permanent("forbidden", "this client's token is read-only (moim_readonly)");
pub(crate) const MUTED_IN_ROOM: ChatRefusal = permanent("muted", "this user is muted in this room, and can only read");
pub const RECIPIENT_DELETED: ChatRefusal =
    permanent("not_found", "the other user of this conversation is deleted, so nobody would get the message");
pub const AUTHOR_UNKNOWN: ChatRefusal = permanent(
    "not_found",
    "this message is no longer kept, and the room cannot prove that this user wrote it; an operator can delete it",
);
pub const TOO_LARGE_FOR_RECEIPTS: ChatRefusal = permanent(
    "too_large",
    "only rooms with up to 100 members (or presence.limit, if that is lower) show who has read or reacted",
);
pub const NOT_AUTHOR_REFUSAL: ChatRefusal = permanent("forbidden", "only its author can edit or delete a message");
pub const USER_BLOCKED_REFUSAL: ChatRefusal = permanent("blocked", "one of the two users has blocked the other");
pub const MESSAGE_NOT_FOUND: ChatRefusal =
    permanent("not_found", "this room has no such message; it may be deleted, or no longer kept");
pub const EDIT_TOO_LARGE: ChatRefusal = permanent(
    "too_large",
    "edits have made this room's history twice as large as history.bytes; send a new message instead",
);
pub const TOO_MANY_REACTIONS: ChatRefusal = permanent(
    "too_many_reactions",
    "this message has as many emojis or reactions as it can take, or is too old for them",
);
pub const TOO_MANY_BLOCKED_USERS: ChatRefusal =
    permanent("too_many_blocks", "this user has blocked 1000 others; remove a block first");
pub const UNSUPPORTED_BY_CLUSTER: ChatRefusal =
    retryable("unavailable", "this can be used when all nodes of the cluster run a version that knows it");
pub const TOO_MANY_ROOMS: ChatRefusal = permanent("too_many_rooms", "leave a room first");
pub const MID_REUSED_REFUSAL: ChatRefusal =
    permanent("mid_reused", "this mid was used for another message; make a new one for each message");
pub const SESSION_MOVED_REFUSAL: ChatRefusal =
    retryable("unavailable", "another connection has taken over this session");
pub const STORE_UNAVAILABLE: ChatRefusal =
    retryable("unavailable", "no quorum responded in time, or the cluster is overloaded; the outcome is not known");
pub(crate) const DISK_FULL_REFUSAL: ChatRefusal =
    permanent("disk_full", "the server's disks are full, so nothing was stored; its operator has to free up space");
pub const BACKEND_UNAVAILABLE: ChatRefusal =
    retryable("unavailable", "the server's backend is not available now; send this again later");
pub const READS_OVERLOADED: ChatRefusal =
    retryable("unavailable", "this node has more requests to read than it can serve now; send this again later");
pub const CONNECTION_CLOSING: ChatRefusal =
    retryable("unavailable", "this node is about to close the connection; send this again after the reconnect");
pub const SESSION_ONLY_UNSUPPORTED: ChatRefusal =
    retryable("unavailable", "only: \"session\" can be used when all nodes of the cluster run a version that knows it");
pub const TOO_MANY_SESSIONS: ChatRefusal = retryable(
    "too_many_sessions",
    "this user has as many connections as one user may have (limits.connections-per-user); close some of them",
);
pub const RATE_LIMITED_REFUSAL: ChatRefusal = retryable(
    "rate_limited",
    "this client sends more events than can be processed; send the next ones when some of them have been acknowledged",
);
pub const BUDGET_EXHAUSTED: ChatRefusal = retryable(
    "rate_limited",
    "this user has stored as much as one user may in an hour (limits.history-per-user); send this again later",
);
pub const UNREADABLE_KEYS_REFUSAL: ChatRefusal = retryable(
    "unavailable",
    "the keys that tokens are signed with cannot be read now; the token before it stays in use",
);
pub const EMIT_TOO_LARGE: ChatRefusal =
    permanent("too_large", "an event and its recipients must be smaller than 1 MiB");
pub const RELAYED_TOO_LARGE: ChatRefusal =
    permanent("too_large", "a relayed event, which is not stored, must be smaller than 64 KiB");

const fn permanent(code: &'static str, message: &'static str) -> ChatRefusal {
    ChatRefusal { code, message: Cow::Borrowed(message), retry: false }
}

const fn retryable(code: &'static str, message: &'static str) -> ChatRefusal {
    ChatRefusal { code, message: Cow::Borrowed(message), retry: true }
}

impl ChatRefusal {
    /// Refuses a payload that is invalid for `event`. The message includes a valid example for `kind`.
    pub(crate) fn bad_payload(event: &str, kind: Option<EventKind>, problem: impl Display) -> Self {
        let payload = kind.unwrap_or(EventKind::Relayed).spec().example;
        let comma = if payload.is_empty() { "" } else { ", " };
        let example = format!("socket.emit({}{comma}{payload})", quote_client_text(event));
        Self::new("bad_request", format!("{problem}; this event is sent like this: {example}"))
    }

    /// Refuses a request that is not a Socket.IO event.
    pub fn invalid_request(problem: impl Into<String>) -> Self {
        Self::new("bad_request", problem.into())
    }

    pub fn bad_arguments(event: &str, problem: impl Display) -> Self {
        Self::new(
            "bad_request",
            format!("the server's handler of {} takes other arguments: {problem}", quote_client_text(event)),
        )
    }

    pub fn by_app_middleware(why: String) -> Self {
        Self::new("refused", why)
    }

    /// Refuses a client whose `auth` the application's handler cannot deserialize.
    pub fn bad_auth(problem: impl Display) -> Self {
        Self::new("bad_request", format!("the server's handler of connections takes another auth: {problem}"))
    }

    /// Refuses an event in a namespace without the chat.
    pub fn no_handler(event: &str) -> Self {
        Self::new("unknown_event", format!("this server has no handler for the event {}", quote_client_text(event)))
    }

    pub fn bad_token(why: impl Display) -> Self {
        Self::new("unauthorized", format!("this token is refused, and the one before it stays in use: {why}"))
    }

    pub fn bad_room_name(name: &str) -> Self {
        Self::new("room_name", invalid_name_message("a room's name", name))
    }

    pub fn too_large(bytes: usize, max: usize) -> Self {
        let message = format!("this message has {bytes} bytes as JSON, and the server takes {max} (limits.text)");
        Self::new("too_large", message)
    }

    /// Refuses an event that the `can` setting does not allow.
    pub fn ability_disabled(ability: Ability) -> Self {
        Self::new(
            "unknown_event",
            format!("this is switched off; the server's operator can add {ability} to the setting \"can\""),
        )
    }

    pub fn unknown_event(event: &str) -> Self {
        let message = if reserved_names::is_reserved_event_name(event) {
            format!("only the server sends an event with the name {}; choose another name", quote_client_text(event))
        } else {
            format!(
                "this server does not know the event {}; its operator can list it in the setting \"relay\"",
                quote_client_text(event)
            )
        };
        Self::new("unknown_event", message)
    }

    fn new(code: &'static str, message: String) -> Self {
        Self { code, message: message.into(), retry: false }
    }
}

impl From<Refusal> for ChatRefusal {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotMember => NOT_MEMBER_REFUSAL,
            Refusal::TooManyRooms => TOO_MANY_ROOMS,
            Refusal::MidReused => MID_REUSED_REFUSAL,
            Refusal::NotFound => MESSAGE_NOT_FOUND,
            Refusal::Forbidden => FORBIDDEN_CONVERSATION,
            Refusal::NotAuthor => NOT_AUTHOR_REFUSAL,
            Refusal::Blocked => USER_BLOCKED_REFUSAL,
            Refusal::TooLarge => EDIT_TOO_LARGE,
            Refusal::TooManyReactions => TOO_MANY_REACTIONS,
            Refusal::TooManyBlocks => TOO_MANY_BLOCKED_USERS,
            Refusal::RecipientDeleted => RECIPIENT_DELETED,
            Refusal::AuthorUnknown => AUTHOR_UNKNOWN,
            Refusal::Muted => MUTED_IN_ROOM,
            Refusal::Moved
            | Refusal::Conversation
            | Refusal::DataChanged
            | Refusal::UnknownSession
            | Refusal::OtherUser
            | Refusal::TooManySessions
            | Refusal::Contested
            | Refusal::Banned
            | Refusal::StaleRevision(_)
            | Refusal::DrainHeld(_) => SESSION_MOVED_REFUSAL,
        }
    }
}

pub fn quote_client_text(text: &str) -> String {
    serde_json::json!(truncate_client_text(text)).to_string()
}

pub fn truncate_client_text(text: &str) -> String {
    let mut short: String = text.chars().take(REFUSAL_QUOTE_CHARS_MAX).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short
}
