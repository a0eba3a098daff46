//! Event names that Socket.IO or the chat reserves.

use super::EventKind;

const SOCKET_IO_EVENT_NAMES: [&str; 6] =
    ["connect", "connect_error", "disconnect", "disconnecting", "newListener", "removeListener"];

/// The events that the chat sends. Nobody else may send them, because a forged `message`, for example, would not be in
/// any room's history.
const CHAT_EVENT_NAMES: [&str; 9] =
    ["error", "ready", "message", "joined", "left", "online", "offline", "typing", "moim:drain"];

/// True if only Socket.IO or the chat may send this event to clients.
pub fn is_server_only_event(name: &str) -> bool {
    SOCKET_IO_EVENT_NAMES.contains(&name) || CHAT_EVENT_NAMES.contains(&name)
}

/// True if only Socket.IO or moim may send this event to the clients of workers.
pub(crate) fn is_reserved_for_workers(name: &str) -> bool {
    SOCKET_IO_EVENT_NAMES.contains(&name) || name.starts_with("moim:")
}

/// True if the `relay` setting may not list this name. Names starting with `moim:` are allowed, so that a cluster that
/// relays one still starts after an upgrade gives it a meaning. The exception is `moim:drain`, which was always
/// reserved.
pub fn is_reserved_event_name(name: &str) -> bool {
    let is_always_handled_by_chat = EventKind::named(name).is_some_and(|kind| !kind.spec().yields_to_relay);
    is_server_only_event(name) || (is_always_handled_by_chat && !name.starts_with("moim:"))
}
