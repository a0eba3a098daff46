//! Keeps the clients of workers through an upgrade in place. No handler runs again.
//!
//! ```text
//! predecessor   `pause` on each link ─▶ `paused` ─▶ the router's tables go into the upgrade record, which stays in memory
//! successor     restores the tables ─▶ binds each connection to its sockets ─▶ admits workers, which resume their links
//! ```

use std::{mem, sync::Arc, time::Instant};

use moim_raft::command::{Command, Position};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::timeout;

use super::{Workers, connect::Admission, link::LINK_PAUSE_TIMEOUT, message::SocketId, output::SocketOutput};
use crate::{client::Transport, session::connect_error::ConnectRefusal, socketio::SocketRef};

/// A client's socket in one namespace, as stored in the upgrade record.
#[derive(Serialize, Deserialize)]
pub struct InheritedSocket {
    pub ns: String,
    id: SocketId,
}

/// The sockets of one client, in the request that reopens its connection, and the position up to which they have
/// everything. Each is taken by the first CONNECT to its namespace.
#[derive(Clone)]
pub struct InheritedSockets(Arc<Mutex<Vec<InheritedSocket>>>, Position);

impl InheritedSockets {
    pub fn new(sockets: Vec<InheritedSocket>, played: Position) -> Self {
        Self(Arc::new(Mutex::new(sockets)), played)
    }
}

impl Workers {
    /// Waits until no worker sends anything more to this process.
    pub async fn pause_links(&self) {
        self.router().pause_links();
        let paused = self.wait_for(|router| router.tables.links.values().all(|link| link.is_paused).then_some(()));
        _ = timeout(LINK_PAUSE_TIMEOUT, paused).await;
        self.router().close_links_where("it did not respond in an upgrade in place", |link| !link.is_paused);
    }

    /// The sockets of a transport for the upgrade record, and its first request.
    pub fn export_sockets(&self, transport: &Transport) -> (Vec<InheritedSocket>, Option<http::request::Parts>) {
        let router = self.router();
        let Some(client) = router.client_of(transport) else { return (Vec::new(), None) };
        let export = |id| Some(InheritedSocket { ns: router.tables.sockets.get(id)?.ns.clone(), id });
        let request = router.outputs_of(client).iter().find_map(|output| output.request());
        (router.sockets_of(client).into_iter().filter_map(export).collect(), request)
    }

    /// Takes the tables for the upgrade record. The end of this process then ends no socket.
    pub fn export_tables(&self) -> Option<Box<RawValue>> {
        self.is_enabled().then(|| to_raw_value(&mem::take(&mut self.router().tables)).ok()).flatten()
    }

    pub fn import_tables(&self, tables: &RawValue) {
        let mut router = self.router();
        match serde_json::from_str(tables.get()) {
            Ok(tables) => router.tables = tables,
            Err(_) => {
                return tracing::warn!("this version cannot read the state of the workers' clients. They reconnect");
            }
        }
        // A socket with a session gets the events of the upgrade in its replay, and its rooms from the log.
        for id in router.tables.sockets.ids_where(|socket| socket.generation.is_some()) {
            router.tables.sockets.unsubscribe(id);
        }
    }

    /// Begins the timeout for the workers to resume their links. The admin port must serve requests by now.
    pub fn await_paused_links(&self) {
        for link in self.router().tables.links.values_mut().filter(|link| link.is_paused) {
            link.awaited_since = Some(Instant::now());
        }
    }

    /// Ends the inherited sockets whose connection was not kept.
    pub fn end_unkept_sockets(&self) {
        let mut router = self.router();
        router
            .tables
            .sockets
            .ids_where(|socket| socket.output.is_none())
            .into_iter()
            .for_each(|id| router.cut_socket(id));
    }

    /// Binds an inherited socket to its connection. `None` if the CONNECT comes from the client itself.
    pub(super) async fn admit_inherited(
        &self,
        socket: &SocketRef,
        output: &Arc<SocketOutput>,
    ) -> Option<Result<Admission, ConnectRefusal>> {
        let InheritedSockets(sockets, played) = socket.req_parts().extensions.get()?;
        let id = sockets.lock().extract_if(.., |it| it.ns == socket.ns()).next()?.id;
        Some(self.bind_inherited(id, output, *played).await.ok_or(ConnectRefusal::Cut))
    }

    async fn bind_inherited(&self, id: SocketId, output: &Arc<SocketOutput>, played: Position) -> Option<Admission> {
        let (sid, epoch) = {
            let mut router = self.router();
            let socket =
                router.tables.sockets.get_mut(id).filter(|socket| socket.is_accepted && socket.output.is_none())?;
            socket.output = Some(output.clone());
            let (client, sid, epoch) = (socket.client, socket.sid.clone(), socket.epoch());
            router.bind_transport(client, &output.transport);
            (sid, epoch)
        };
        if let Some(epoch) = epoch.clone() {
            let attached = self.attach_session(id, &sid, Command::Keep(epoch)).await.ok()??;
            self.replay(output, &attached, played).ok()?;
        }
        Some(Admission { socket: id, sid, reply: Vec::new(), offset: epoch.map(|_| played) })
    }
}
