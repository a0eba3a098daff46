//! The first release's `SocketIo` type, kept for compatibility.

use std::{convert::Infallible, ops::Deref, sync::Arc};

use socketioxide::{operators::BroadcastOperators, socket::Socket};

use super::extractor_macro::from_socket;
use crate::socketio::PeerAdapter;

/// Like [`moim::SocketIo`](crate::SocketIo), for applications that name the return type of [`of`](Self::of). New code
/// should not use this type.
#[derive(Clone, Debug)]
pub struct SocketIo(super::SocketIo);

impl SocketIo {
    /// Selects all sockets in a namespace. Returns socketioxide's type, whose `sockets` and `get_socket` use connection
    /// ids rather than the ids that clients see.
    pub fn of(&self, ns: impl AsRef<str>) -> Option<BroadcastOperators<PeerAdapter>> {
        self.0.of(ns).map(BroadcastOperators::from)
    }
}

impl Deref for SocketIo {
    type Target = super::SocketIo;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

from_socket!({} SocketIo, Infallible, socket => Ok(Self(super::SocketIo::of_socket(socket))));
