//! A snapshot of a socket on any node, including its data.

use std::{collections::HashMap, net::IpAddr, ops::Deref};

use serde::de::DeserializeOwned;
use socketioxide::socket::{RemoteActionError, RemoteSocket, Sid};

use crate::{
    peer::{PeerSendError, SocketDescription},
    socketio::{Hub, PeerAdapter, SocketData},
};

/// A socket as it was when [fetched](super::BroadcastOperators::fetch_sockets_with_data). It dereferences to
/// socketioxide's [`RemoteSocket`], which provides `emit`, `join` and `leave`.
#[derive(Clone, Debug)]
pub struct FetchedSocket {
    pub id: Sid,
    pub user: String,
    pub address: IpAddr,
    /// The rooms that handlers have added it to, and the room named after its id.
    pub rooms: Vec<String>,
    data: SocketData,
    socket: RemoteSocket<PeerAdapter>,
}

impl FetchedSocket {
    /// Fetches the details of these sockets from their nodes, omitting any that have since disconnected.
    pub(super) async fn fetch_details(
        hub: &Hub,
        ns: &str,
        sockets: Vec<RemoteSocket<PeerAdapter>>,
    ) -> Result<Vec<Self>, PeerSendError> {
        let mut sockets: HashMap<String, _> =
            sockets.into_iter().map(|socket| (socket.data().id.to_string(), socket)).collect();
        let described = hub.describe(ns, sockets.keys().cloned().collect()).await?;
        let fetched = described.into_iter().filter_map(|SocketDescription { sid, user, address, rooms, data }| {
            let socket = sockets.remove(&sid)?;
            Some(Self { id: socket.data().id, user, address, rooms, data: SocketData::parse(&data), socket })
        });
        Ok(fetched.collect())
    }

    /// A value of the socket's [data](super::SocketRef::set_data); `None` if there is none, or if it is not a `T`.
    pub fn data<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        self.data.get(name)
    }

    /// Disconnects the client from the namespace. A stock client does not reconnect automatically.
    ///
    /// # Errors
    /// If the client's queue is full.
    pub async fn disconnect(self) -> Result<(), RemoteActionError> {
        self.socket.disconnect().await
    }
}

impl Deref for FetchedSocket {
    type Target = RemoteSocket<PeerAdapter>;

    fn deref(&self) -> &Self::Target {
        &self.socket
    }
}
