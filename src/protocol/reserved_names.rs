//! Event names that Socket.IO or the chat reserves.

use super::EventKind;

const SOCKET_IO_EVENT_NAMES: [&str; 6] =
    ["connect", "connect_error", "disconnect", "disconnecting", "newListener", "removeListener"];

/// Names of the events that the chat sends. Nobody else may send them: a forged `message`, for example, would be in no
/// room's history.
const CHAT_EVENT_NAMES: [&str; 9] =
    ["error", "ready", "message", "joined", "left", "online", "offline", "typing", "moim:drain"];

/// True if only Socket.IO or the chat may send an event of this name to clients.
pub fn is_server_only_event(name: &str) -> bool {
    SOCKET_IO_EVENT_NAMES.contains(&name) || CHAT_EVENT_NAMES.contains(&name)
}

/// True if only Socket.IO or moim may send an event of this name to the clients of workers.
pub(crate) fn is_reserved_for_workers(name: &str) -> bool {
    SOCKET_IO_EVENT_NAMES.contains(&name) || name.starts_with("moim:")
}

/// True if an event of this name may not be relayed (setting `relay`). Names that begin with `moim:` may be relayed,
/// except `moim:drain`, which was always reserved. So a cluster that relays such a name still starts after an upgrade
/// that gives the name a meaning.
pub fn is_reserved_event_name(name: &str) -> bool {
    let is_request = EventKind::named(name).is_some_and(|kind| !kind.spec().yields_to_relay);
    is_server_only_event(name) || (is_request && !name.starts_with("moim:"))
}
