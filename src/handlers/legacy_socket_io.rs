//! The `SocketIo` type of the first release, for compatibility.

use std::{convert::Infallible, ops::Deref, sync::Arc};

use socketioxide::{operators::BroadcastOperators, socket::Socket};

use super::extractor_macro::from_socket;
use crate::socketio::PeerAdapter;

/// The same as [`moim::SocketIo`](crate::SocketIo), for programs that name the type of what [`of`](Self::of) returns. New
/// programs use that one.
#[derive(Clone, Debug)]
pub struct SocketIo(super::SocketIo);

impl SocketIo {
    /// Selects all sockets of a namespace. The result is socketioxide's own type: its `sockets` and `get_socket` know the
    /// sockets by the ids of their connections, and not by those that clients have.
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
