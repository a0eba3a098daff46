//! Workarounds for socketioxide: all code that exists because socketioxide behaves otherwise than moim needs.
//!
//! socketioxide is pinned to one version, because several of them depend on its exact bytes. After an update, read this table against
//! its changelog. A row can go when socketioxide has the change in its last column.
//!
//! | module | socketioxide | moim | upstream change that would end this |
//! | --- | --- | --- | --- |
//! | [`connect_reply`] | writes its own id of the socket into the CONNECT reply, and no `pid`; a CONNECT_ERROR has no `data` | **recognises both packets by their exact bytes**, and replaces them | a middleware can set the id and add fields (its issue 729) |
//! | [`public_ids`] | names a socket by an id that changes with each connection | maps it to the session's sid. The wrappers in `handlers` use that sid | the same |
//! | [`offsets`] | has no recovery, so nothing protects the client's offset from an event that ends in a string | **marks a real offset by a space before `]`**, and restores it after any other string | connection state recovery (the same issue) |
//! | [`burst`] | copies, queues and frames each packet for each socket | **queues the placeholder `[17 ]`**, and writes shared frames in its place | a socket takes packets that are framed already |
//! | [`flush_marker`] | does not tell when a packet has been written | **emits the event `moim:last`**, and removes it on its way out | a `flush` on a socket |
//! | [`event_name`] | closes the connection if an event's name has an escape or is no string | rewrites the name, or **marks it with U+007F** | the parser reads any JSON value as a name |
//! | [`packet_size`] | limits a queue in packets, and does not tell their size | predicts the size of each packet, and counts the bytes that leave | a queue with a limit in bytes |
//! | [`outbound`] | sends a close packet, after which python-socketio stays away; has one `max_payload` for polls and posts | removes the close packet, rewrites the OPEN packet, and applies the edits of the rows above | a session can end without that packet; separate limits; a hook for outgoing packets |
//! | [`inbound`] | reads with a buffer that grows to the longest frame and never shrinks | splits long frames, and applies `event_name` and `connect_tracker` | tungstenite shrinks its buffer; a hook for incoming packets |
//! | [`connect_tracker`] | ignores a second CONNECT to a namespace; closes the connection if an event comes before the CONNECT reply | cuts the transport, so that the client reconnects; holds the event back | it closes the transport as Socket.IO's own server does, and queues early events |
//! | [`probe_replay`] | ends every poll from the offer of a WebSocket on, and ends the session if the upgrade fails | handles the probe itself, and replays it once the client has switched | a session keeps polling until the upgrade packet |
//! | [`synthetic_client`] | cannot end an Engine.IO session from outside, or adopt one | sends close packets, polls and CONNECTs in the client's name | functions that close, export and import a session |
//! | [`request_copy`] | keeps the first request, and with it hyper's read buffer, for the whole session | copies the headers first | it makes that copy itself |
//! | [`dynamic_namespaces`] | keeps every namespace of a pattern forever, also that of a refused client | counts, limits and removes them | empty namespaces are removed, like `cleanupEmptyChildNamespaces` |
//! | [`arguments`] | refuses an event with more or fewer arguments than a handler takes | pads or shortens the list, as JavaScript does | `Data` does the same |
//!
//! The five rows in bold hide a signal in a packet. The bytes of each signal stand only in its module.
//!
//! Four workarounds need a session, so they stand in the layer that has one:
//!
//! | place | socketioxide | moim | upstream change that would end this |
//! | --- | --- | --- | --- |
//! | `chat::request::inbox`, `chat::app::socket_handlers` | runs each event in a task of its own, drops one that comes before its handler, and has one handler for each event | registers one synchronous handler, and keeps its own queue and its own registry | handlers begin in order, and several may be registered |
//! | `socketio::outlet` | drops a packet if the queue is full, and a broadcast does not say for which socket | writes to each socket separately, and nothing after a lost packet | an error that names the socket |
//! | `socketio::lifetimes::end_reason` | reports a closed transport if a client closes quickly after the server's DISCONNECT | records the server's call, and corrects the reason | the reason is set before the packet is sent |
//! | `socketio::adapter::hub` | creates a dynamic namespace twice if two clients open it at once | cuts the sockets of the first one, which reconnect | a namespace is created under a lock |

pub mod arguments;
pub mod burst;
pub mod connect_reply;
pub(crate) mod connect_tracker;
pub(crate) mod dynamic_namespaces;
pub mod event_name;
pub(crate) mod flush_marker;
pub(crate) mod inbound;
pub(crate) mod offsets;
pub mod outbound;
pub(crate) mod packet_size;
pub(crate) mod probe_replay;
pub(crate) mod public_ids;
pub(crate) mod request_copy;
pub(crate) mod synthetic_client;
