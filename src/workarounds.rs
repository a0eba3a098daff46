//! Workarounds for socketioxide: all code that exists because socketioxide does not behave as moim needs.
//!
//! socketioxide and engineioxide are pinned, because several workarounds depend on their exact bytes. After an update, check
//! this table against its changelog. A workaround can be removed once socketioxide has the change in the last column.
//!
//! | module | socketioxide | moim | upstream change that would end this |
//! | --- | --- | --- | --- |
//! | `connect_reply` | writes its own id of the socket into the CONNECT reply, and no `pid`; a CONNECT_ERROR has no `data` | **recognises both packets by their exact bytes**, and replaces them | a middleware can set the id and add fields |
//! | `public_socket_ids` | identifies a socket by the id of its Engine.IO session, which changes with each reconnect | maps it to the session's sid. The wrappers in `handlers` use that sid | a middleware can set the id |
//! | `recovery_offset` | has no recovery, so nothing protects the client's offset from an event that ends in a string | **marks a real offset by a space before `]`**, and restores it after any other string | connection state recovery (its issue 729) |
//! | `preframed_events` | copies, queues and frames each packet for each socket | **queues a placeholder such as `[17 ]`**, and replaces it with shared frames | a socket accepts packets that are framed already |
//! | `flush_marker` | does not report when a packet has been written | **emits the event `moim:last`**, and removes it from the outbound bytes | a `flush` on a socket |
//! | `event_name_escapes` | closes the connection if an event's name has an escape or is not a string | rewrites the name, or **marks it with U+007F** | the parser reads any JSON value as a name |
//! | `acks_as_events` | chooses the ids of acks, and passes each ack to another task | **rewrites an ack with a ten-digit id into an event**, for workers | a handler for acks with unknown ids |
//! | `packet_size` | limits a queue in packets, and does not report their size | predicts the size of each packet, so that the transport can count the queued bytes | a queue with a limit in bytes |
//! | `outbound_packet_editor` | sends a close packet after a timeout or an invalid packet, and python-socketio then does not reconnect; has one `max_payload` for polls, posts and the OPEN packet | removes the close packet, rewrites the OPEN packet, and applies `connect_reply`, `recovery_offset`, `preframed_events` and `flush_marker` | a session can end without that packet; separate limits; a hook for outbound packets |
//! | `inbound_websocket_filter` | reads with tungstenite, whose buffer grows to the longest frame and never shrinks | splits long frames, and applies `event_name_escapes` and `connect_tracker` to a WebSocket | tungstenite shrinks its buffer; a hook for inbound packets |
//! | `connect_tracker` | ignores a second CONNECT to a namespace; closes the connection if an event arrives while the connect middleware runs | cuts the transport, unless the CONNECT repeats a pending one, so that the client reconnects; on a WebSocket, holds the event until the CONNECT reply | it closes the transport as Socket.IO's own server does, and queues early events |
//! | `connect_task_end` | queues the CONNECT reply while it still ignores a further CONNECT to the namespace | holds the reply until socketioxide's task has ended | the socket stops counting as connecting before the reply |
//! | `upgrade_probe_replay` | responds to every poll with a noop once a WebSocket is offered, and ends the session if the upgrade fails | handles the probe itself (`client::engineio::websocket_upgrade`), and replays it once the client has switched | a session keeps polling until the upgrade packet |
//! | `synthetic_client` | has no function that ends a single Engine.IO session, takes its queued packets, or puts a socket into a namespace | sends close packets, polls and CONNECTs on the client's behalf | functions that close, export and import a session |
//! | `request_copy` | keeps the first request, and with it hyper's read buffer, for the whole session | copies the headers and the URI first | it makes that copy itself |
//! | `dynamic_namespaces` | creates a namespace of a pattern twice if two clients open it at once, and never removes it, not even that of a refused client | creates it before the CONNECT arrives, and deletes it with its last socket | a namespace is created under a lock, and empty ones are removed, like `cleanupEmptyChildNamespaces` |
//! | `event_argument_count` | skips the handler if an event has fewer arguments than its `Data` takes, or more than a tuple has | pads or truncates the list, as JavaScript does | `Data` does the same |
//!
//! The six rows with bold text recognise a packet by a marker or by its exact bytes. Only that row's module defines
//! these bytes.
//!
//! The other workarounds need the state of a higher layer, so they are in that layer:
//!
//! | module | socketioxide | moim | upstream change that would end this |
//! | --- | --- | --- | --- |
//! | `chat::request::event_queue`, `chat::app::socket_handlers` | spawns a task for each event, drops an event that arrives before its handler is registered, and has one handler for each event name | registers one synchronous fallback handler, and keeps its own queue and its own registry | handlers begin in order, and several may be registered |
//! | `chat::request::event_queue` | removes a socket from its namespace only after an asynchronous disconnect handler has returned, and ignores a CONNECT until then | handles a deliberate disconnect synchronously | the socket is removed before its handler runs |
//! | `chat::app::socket_handlers` | may end a socket twice at once, and then removes its rooms before the first disconnect handler has read them | reads the saved rooms instead | a socket ends once |
//! | `chat::delivery::seat_cleanup` | has one disconnect handler for each socket, so a generic application handler replaces the chat's | finds such sockets later, and ends their sessions | several handlers may be registered |
//! | `handlers::socket` | keeps the rooms that an ended socket joins forever | ignores that join | `join` checks that the socket is connected |
//! | `socketio::service` | keeps a packet that exceeds a poll's limit for the next poll, and loses it in an upgrade | sets a limit that is never reached | the upgrade sends that packet |
//! | `socketio::adapter` | returns no error if the one socket of a broadcast has ended | checks before and after that the socket is connected | it returns `Closed` |
//! | `socketio::socket_sink` | drops a packet if the queue is full, and the error of a broadcast does not name the socket | writes to each socket separately, and nothing after a lost packet | an error that names the socket |
//! | `socketio::socket_disconnect` | reports a closed transport if a client closes quickly after the server's DISCONNECT | records the server's call, and corrects the reason | the reason is set before the packet is sent |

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
