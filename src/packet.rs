//! Pure functions for Engine.IO and Socket.IO packets on the wire.
//!
//! | file | purpose |
//! | --- | --- |
//! | `head` | a packet's type, attachment count and namespace |
//! | `frame` | packets in WebSocket frames |
//! | `polling_body` | packets in long-polling bodies |

pub mod frame;
pub(crate) mod head;
pub mod polling_body;

/// The default Socket.IO path of stock clients.
pub const SOCKET_IO_PATH: &str = "/socket.io";
