//! Lists the namespaces with their counts. *Stored* counts come from the replicated state, and worker counts from the
//! nodes' routers. A *detached* session is waiting for its client to return.

use std::collections::{BTreeMap, HashMap};

use moim_raft::{
    Store,
    command::{Namespace, SessionEpoch},
    internal::{Counted, count_in_namespace},
    state::State,
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::task::yield_now;

use crate::{
    admin::{
        common::request_response::{AdminReadRequest, AdminReadResult, STATE_SCAN_BATCH_ROWS},
        peers::worker_sockets::{BULK_PAGE_ROWS, Routers},
    },
    session::owner::Owner,
    workers::operator_request::OperatorRequest,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Namespaces")]
pub struct NamespaceList {
    namespaces: Vec<NamespaceRow>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Namespace>,
    /// Nodes whose worker sockets are missing from the counts. Omitted in a cluster without workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreachable: Option<Vec<String>>,
}

#[derive(Serialize, JsonSchema)]
struct NamespaceRow {
    ns: Namespace,
    rooms: usize,
    /// Users that have a session.
    users: usize,
    /// All sessions, whether attached or waiting for their client to return.
    sids: usize,
    /// Attached sessions.
    sockets: usize,
}

#[derive(Default)]
struct WorkerCounts {
    rooms: usize,
    sockets: usize,
}

/// `GET /v1/namespaces?limit=&after=`: lists all namespaces unless there is a `limit`. Counting happens in batches, so
/// some counts may be slightly newer than `applied`.
pub async fn list_namespaces(read: AdminReadRequest) -> AdminReadResult<NamespaceList> {
    let limit = if read.params.get("limit").is_some() { read.params.page_limit()? } else { usize::MAX };
    let mut after = read.params.parse_name("after", |text| Namespace::new(text))?;
    let store = &read.node.store;

    let detached_sessions = read.read_state(State::lost_sessions);
    let detached_counts = count_sessions_by_namespace(store, &detached_sessions.data).await;
    let mut routers = read.node.workers.is_enabled().then(|| Routers::all(&read.node));
    let mut worker_counts = match &mut routers {
        Some(routers) => count_worker_namespaces(routers, after.as_ref(), limit).await,
        None => BTreeMap::new(),
    };

    // Merge the stored namespaces and those of the workers by name.
    let mut namespaces = Vec::new();
    let mut next = None;
    loop {
        let next_stored = store.read(|state| state.namespaces_after(after.as_ref()).next());
        let next_of_workers = worker_counts.keys().next().cloned();
        let Some(ns) = next_stored.into_iter().chain(next_of_workers).min() else { break };
        if namespaces.len() == limit {
            next = after;
            break;
        }

        let detached = detached_counts.get(&ns).copied().unwrap_or(0);
        let mut row = count_stored_namespace(store, &ns, detached).await;
        let workers = worker_counts.remove(&ns).unwrap_or_default();
        if read.node.workers.serves(ns.as_str()) {
            // A worker's socket may have no session, so the routers' count replaces that of the attached sessions.
            row.rooms += workers.rooms;
            row.sids = workers.sockets + detached;
            row.sockets = workers.sockets;
        }
        namespaces.push(row);
        after = Some(ns);
        yield_now().await;
    }
    let unreachable = routers.as_ref().map(Routers::unreachable);
    Ok(read.response_at_index(detached_sessions.applied, NamespaceList { namespaces, next, unreachable }))
}

async fn count_sessions_by_namespace(store: &Store, sessions: &[SessionEpoch]) -> HashMap<Namespace, usize> {
    let mut counts: HashMap<Namespace, usize> = HashMap::new();
    for batch in sessions.chunks(STATE_SCAN_BATCH_ROWS) {
        store.read(|state| {
            for session in batch.iter().filter_map(|epoch| state.session(&epoch.sid)) {
                *counts.entry(session.ns).or_default() += 1;
            }
        });
        yield_now().await;
    }
    counts
}

async fn count_stored_namespace(store: &Store, ns: &Namespace, detached_sessions: usize) -> NamespaceRow {
    let rooms = count_in_namespace(store, ns, Counted::Rooms).await;
    let users = count_in_namespace(store, ns, Counted::Users).await;
    let sids = count_in_namespace(store, ns, Counted::Sessions).await;
    NamespaceRow { ns: ns.clone(), rooms, users, sids, sockets: sids.saturating_sub(detached_sessions) }
}

/// Counts rooms and sockets in the first `limit` namespaces after `previous_ns`. Reads further, so that the caller can
/// tell whether there is a next page.
async fn count_worker_namespaces(
    routers: &mut Routers,
    previous_ns: Option<&Namespace>,
    limit: usize,
) -> BTreeMap<Namespace, WorkerCounts> {
    let mut counts = BTreeMap::<Namespace, WorkerCounts>::new();
    // The routers return a row `(ns, None)` for each namespace, followed by a row `(ns, Some(room))` for each of its
    // rooms. The first rows are therefore the rooms of `previous_ns`, which are skipped below.
    let mut after = previous_ns.map(|ns| (ns.to_string(), None));
    loop {
        let page = routers.counts(&OperatorRequest::Census { after, limit: BULK_PAGE_ROWS }, BULK_PAGE_ROWS).await;
        after = page.next;
        for ((ns, room), sockets) in page.rows {
            let Some(ns) = Namespace::new(ns).filter(|ns| Some(ns) != previous_ns) else { continue };
            let ns_counts = counts.entry(ns).or_default();
            match room {
                Some(_) => ns_counts.rooms += 1,
                None => ns_counts.sockets = sockets,
            }
        }
        if after.is_none() || counts.len() > limit {
            return counts;
        }
    }
}
