//! All code that exists because socketioxide does not behave as moim needs.
//!
//! socketioxide and engineioxide are pinned, because several workarounds depend on their exact bytes. After an update,
//! check the lists below against the changelog. Each entry names the problem, and the upstream *fix* that would make
//! the workaround unnecessary. The module itself explains what moim does.
//!
//! | module | socketioxide |
//! | --- | --- |
//! | `connect_reply` | puts its own socket id and no `pid` in the CONNECT reply, and no `data` in a CONNECT_ERROR |
//! | | *Fix:* a middleware can set the id and add fields |
//! | `public_socket_ids` | identifies a socket by its Engine.IO session id, which changes with each reconnect |
//! | | *Fix:* a middleware can set the id |
//! | `recovery_offset` | does not protect the client's offset from an event that ends in a string |
//! | | *Fix:* connection state recovery (its issue 729) |
//! | `preframed_events` | copies, queues and frames each packet for each socket, in buffers that never shrink |
//! | | *Fix:* a socket accepts packets that are already framed; tungstenite shrinks its write buffer |
//! | `flush_marker` | does not report when a packet has been written |
//! | | *Fix:* sockets have a `flush` |
//! | `event_name_escapes` | closes the connection if an event's name contains an escape or is not a string |
//! | | *Fix:* the parser accepts any JSON value as a name |
//! | `acks_as_events` | assigns ack ids, and passes each ack to a separate task |
//! | | *Fix:* a handler for acks with unknown ids |
//! | `packet_size` | limits a queue by its number of packets, and does not report their size |
//! | | *Fix:* a queue limit in bytes |
//! | `outbound_packet_editor` | sends a close packet on errors; has one `max_payload` for polls, posts and OPEN |
//! | | *Fix:* a session can end without that packet; separate limits; a hook for outbound packets |
//! | `inbound_websocket_filter` | uses tungstenite, whose read buffer grows to the longest frame and never shrinks |
//! | | *Fix:* tungstenite shrinks its buffer; a hook for inbound packets |
//! | `connect_tracker` | ignores a second CONNECT; disconnects if an event arrives during the connect middleware |
//! | | *Fix:* it closes the transport as Socket.IO's server does, and queues early events |
//! | `connect_task_end` | queues the CONNECT reply while it still ignores a further CONNECT to the namespace |
//! | | *Fix:* the socket stops counting as connecting before the reply |
//! | `upgrade_probe_replay` | answers polls with noops once a WebSocket is offered; ends the session if that fails |
//! | | *Fix:* a session keeps polling until the upgrade packet |
//! | `synthetic_client` | cannot end one Engine.IO session, take its queued packets, or put a socket in a namespace |
//! | | *Fix:* functions that close, export and import a session |
//! | `request_copy` | keeps the first request, and with it hyper's read buffer, for the whole session |
//! | | *Fix:* it copies the headers and the URI itself |
//! | `dynamic_namespaces` | creates a pattern's namespace twice if two clients open it at once, and never removes it |
//! | | *Fix:* namespaces are created under a lock and removed when empty, as with `cleanupEmptyChildNamespaces` |
//! | `event_argument_count` | skips a handler if an event has too few arguments for its `Data`, or too many |
//! | | *Fix:* `Data` pads or truncates the list, as JavaScript does |
//!
//! Six modules recognize a packet by a marker or by its exact bytes, which only that module defines: `connect_reply`,
//! `recovery_offset`, `preframed_events`, `flush_marker`, `event_name_escapes` and `acks_as_events`.
//! `outbound_packet_editor` applies the first four. `inbound_websocket_filter` applies the last two, and
//! `connect_tracker`, to WebSockets.
//!
//! The other workarounds live in higher layers, whose state they need:
//!
//! - `chat::request::event_queue`, `chat::app::socket_handlers`: socketioxide spawns a task per event, drops events
//!   that precede their handler, and allows one handler per name. moim registers one synchronous fallback handler, and
//!   keeps its own queue and registry. *Fix:* handlers start in order, and several may be registered.
//! - `chat::request::event_queue`: a socket stays in its namespace, which ignores a new CONNECT, until an asynchronous
//!   disconnect handler returns. moim handles a deliberate disconnect synchronously. *Fix:* it is removed first.
//! - `chat::app::socket_handlers`: a socket may end twice at once, which removes its rooms before the first disconnect
//!   handler reads them. moim reads the saved rooms instead. *Fix:* a socket ends once.
//! - `chat::delivery::seat_cleanup`: a socket has one disconnect handler, so a generic application handler replaces the
//!   chat's. moim finds such sockets later, and ends their sessions. *Fix:* several handlers may be registered.
//! - `handlers::socket`: rooms that an ended socket joins are kept forever, so moim ignores that join. *Fix:* `join`
//!   checks that the socket is connected.
//! - `socketio::service`: a packet that exceeds a poll's limit waits for the next poll, and is lost in an upgrade. moim
//!   sets a limit that is never reached. *Fix:* the upgrade sends that packet.
//! - `socketio::adapter`: a broadcast to one socket returns no error if that socket has ended, so moim checks before
//!   and after that it is connected. *Fix:* it returns `Closed`.
//! - `socketio::socket_sink`: a full queue drops packets, and a broadcast's error does not name the socket. moim writes
//!   to each socket separately, and nothing after a lost packet. *Fix:* the error names the socket.
//! - `socketio::socket_disconnect`: if a client closes quickly after the server's DISCONNECT, the reason is a closed
//!   transport. moim records the server's call and corrects it. *Fix:* the reason is set before the packet is sent.

pub(crate) mod acks_as_events;
pub mod connect_reply;
pub(crate) mod connect_task_end;
pub(crate) mod connect_tracker;
pub(crate) mod dynamic_namespaces;
pub mod event_argument_count;
pub mod event_name_escapes;
pub(crate) mod flush_marker;
pub(crate) mod inbound_websocket_filter;
pub mod outbound_packet_editor;
pub(crate) mod packet_size;
pub mod preframed_events;
pub(crate) mod public_socket_ids;
pub(crate) mod recovery_offset;
pub(crate) mod request_copy;
pub(crate) mod synthetic_client;
pub(crate) mod upgrade_probe_replay;
