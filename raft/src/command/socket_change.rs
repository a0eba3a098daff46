//! What application handlers do with sockets: room and data changes, and broadcasts. These types are stored, so new
//! enum variants must go at the end.
//!
//! A *socket room* is a room that a handler has put a socket into. Its name can be any text, and it is unrelated to any
//! chat room of the same name.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A change that a handler has made to a socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SocketChange {
    Join(Vec<String>),
    Leave(Vec<String>),
    /// All data of the socket, as a JSON object.
    Data(String),
    /// The socket has more rooms or data than can be stored, so its session cannot be recovered.
    Overflow,
}

/// An application handler's event, stored for disconnected clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broadcast {
    /// Socket rooms and sids that receive the event. If empty, all sessions of the namespace do.
    pub rooms: Vec<String>,
    /// Socket rooms and sids to exclude.
    pub except: Vec<String>,
    /// `["name", args…]`.
    pub json: String,
    pub attachments: Vec<Bytes>,
}

impl SocketChange {
    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Join(rooms) | Self::Leave(rooms) => names_size_with_row_keys(rooms),
            Self::Data(json) => json.len(),
            Self::Overflow => 0,
        }
    }
}

impl Broadcast {
    /// True if it stands for a broadcast that is too large for the log. A client that missed it cannot recover.
    pub fn is_placeholder(&self) -> bool {
        self.json.is_empty()
    }

    /// Rough size in bytes.
    pub fn bytes(&self) -> usize {
        let attached: usize = self.attachments.iter().map(Bytes::len).sum();
        names_size_with_row_keys(&self.rooms) + names_size_with_row_keys(&self.except) + self.json.len() + attached
    }
}

/// Size of these names, each of which is stored in a row with its own key.
pub(super) fn names_size_with_row_keys(names: impl IntoIterator<Item = impl AsRef<str>>) -> usize {
    const ROW_KEY_OVERHEAD_BYTES: usize = 32;
    names.into_iter().map(|name| ROW_KEY_OVERHEAD_BYTES + name.as_ref().len()).sum()
}
