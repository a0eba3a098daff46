//! The state dump's maps for a worker namespace. They are fetched from the nodes page by page, while a blocking thread
//! serializes them.

use std::{
    cell::RefCell,
    iter::{self, successors},
};

use moim_raft::command::Namespace;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};
use tokio::runtime::Handle;

use crate::{
    admin::peers::worker_sockets::{BULK_PAGE_ROWS, Routers},
    workers::operator_request::{OperatorRequest, Page, SocketFilter, SocketReport},
};

pub struct WorkerMaps {
    ns: Namespace,
    routers: RefCell<Routers>,
    runtime: Handle,
}

#[derive(Serialize, JsonSchema)]
pub struct SocketLocation {
    node: String,
    /// `null` while the socket waits for a worker.
    worker: Option<String>,
}

pub struct LocationsSerializer<'a>(pub &'a WorkerMaps);
/// Must be serialized last, because fetching any page may find another node unreachable.
pub struct UnreachableSerializer<'a>(pub &'a WorkerMaps);

impl WorkerMaps {
    pub fn new(ns: Namespace, routers: Routers) -> Self {
        Self { ns, routers: RefCell::new(routers), runtime: Handle::current() }
    }

    pub fn rooms_by_sid(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        let with_rooms = true;
        self.sockets(with_rooms).map(|(sid, socket)| (sid, socket.rooms))
    }

    pub fn sids_by_room(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        let rows = self.rows(async |routers, after: Option<(String, String)>| {
            let request = OperatorRequest::Memberships { ns: self.ns.clone(), after, limit: BULK_PAGE_ROWS };
            Page::merge(routers.request(&request).await, BULK_PAGE_ROWS, |(), ()| {})
        });
        let mut pairs = rows.map(|(pair, ())| pair).peekable();
        iter::from_fn(move || {
            let (room, first_sid) = pairs.next()?;
            let mut sids = vec![first_sid];
            while let Some((_, sid)) = pairs.next_if(|(next_room, _)| *next_room == room) {
                sids.push(sid);
            }
            Some((room, sids))
        })
    }

    fn sockets(&self, with_rooms: bool) -> impl Iterator<Item = (String, SocketReport)> {
        self.rows(async move |routers, after| {
            let filter = SocketFilter { ns: Some(self.ns.clone()), ..SocketFilter::default() };
            routers.sockets(filter, with_rooms, after, BULK_PAGE_ROWS).await
        })
    }

    /// Iterates over all rows of a paginated list. `fetch` receives the cursor.
    fn rows<K: Clone, V>(
        &self,
        fetch: impl AsyncFn(&mut Routers, Option<K>) -> Page<K, V>,
    ) -> impl Iterator<Item = (K, V)> {
        let page = move |after| self.runtime.block_on(fetch(&mut self.routers.borrow_mut(), after));
        successors(Some(page(None)), move |last| last.next.clone().map(|after| page(Some(after))))
            .flat_map(|page| page.rows)
    }
}

impl Serialize for LocationsSerializer<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(maps) = self;
        let with_rooms = false;
        let sockets = maps.sockets(with_rooms);
        out.collect_map(sockets.map(|(sid, SocketReport { node, worker, .. })| (sid, SocketLocation { node, worker })))
    }
}

impl Serialize for UnreachableSerializer<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.0.routers.borrow().unreachable().serialize(out)
    }
}
