//! Packets of Engine.IO and Socket.IO, read and rewritten.
//!
//! | file | purpose |
//! | --- | --- |
//! | `head` | the type, the attachments and the namespace of a packet |
//! | `incoming` | a client's WebSocket frames before tungstenite reads them |
//! | `asked` | the namespaces that a client has asked for |
//! | `event_name` | names of events, rewritten so that socketioxide can read them |
//! | `offsets` | keeps a client's offsets right, whatever a team's handlers emit |
//! | `burst` | events that are framed once for many WebSockets |
//! | `frame`, `rewrite` | packets in WebSocket frames and in bodies of long-polling, replaced where necessary |

pub(super) mod asked;
pub(crate) mod burst;
pub mod event_name;
pub mod frame;
pub(super) mod head;
pub(crate) mod incoming;
pub(crate) mod offsets;
pub mod rewrite;
