//! Packets of Engine.IO and Socket.IO on the wire. All functions are pure.
//!
//! | file | purpose |
//! | --- | --- |
//! | `head` | the type, the attachments and the namespace of a packet |
//! | `frame` | packets in WebSocket frames |
//! | `polling_body` | packets in bodies of long-polling |

pub mod frame;
pub(crate) mod head;
pub mod polling_body;

/// Path of the Socket.IO protocol that stock clients use.
pub const SOCKET_IO_PATH: &str = "/socket.io";
