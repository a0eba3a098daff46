//! Event names that Socket.IO or the chat reserves.

use super::EventKind;

/// Names that Socket.IO reserves, and names of the events that the chat sends. Nobody else may send them: a forged
/// `message`, for example, would be in no room's history.
const SERVER_ONLY_EVENT_NAMES: [&str; 15] = [
    "connect",
    "connect_error",
    "disconnect",
    "disconnecting",
    "newListener",
    "removeListener",
    "error",
    "ready",
    "message",
    "joined",
    "left",
    "online",
    "offline",
    "typing",
    "moim:drain",
];

/// True if only Socket.IO or the chat may send an event of this name to clients.
pub fn is_server_only_event(name: &str) -> bool {
    SERVER_ONLY_EVENT_NAMES.contains(&name)
}

/// True if an event of this name may not be relayed (setting `relay`). Names that begin with `moim:` may be relayed,
/// except `moim:drain`, which was always reserved. So a cluster that relays such a name still starts after an upgrade
/// that gives the name a meaning.
pub fn is_reserved_event_name(name: &str) -> bool {
    let is_request = EventKind::named(name).is_some_and(|kind| !kind.spec().yields_to_relay);
    is_server_only_event(name) || is_request && !name.starts_with("moim:")
}
