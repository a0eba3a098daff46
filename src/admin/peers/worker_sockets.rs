//! Queries the cluster for worker sockets: the clients of namespaces that external worker processes serve. They are not
//! in the log, so each node responds from its worker router.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use moim_raft::{NodeId, command::Namespace, internal};
use serde::de::DeserializeOwned;

use crate::{
    node::Node,
    peer::{JsonText, json_request},
    session::owner::Owner,
    workers::operator_request::{OperatorRequest, Page, SocketFilter, SocketReport},
};

/// Timeout of each request. The CLI and the dashboard wait twice as long.
const ROUTER_TIMEOUT: Duration = Duration::from_millis(1500);
/// Page size when the whole list is needed. Each page costs a node one scan of its sockets.
pub const BULK_PAGE_ROWS: usize = 2500;

/// The routers to query for one admin request. A node that fails to respond is not asked again.
pub struct Routers {
    node: Arc<Node>,
    responsive: Vec<(NodeId, String)>,
    unreachable: BTreeSet<String>,
}

impl Routers {
    /// All nodes, if workers serve this namespace.
    pub fn of_namespace(node: &Arc<Node>, ns: &Namespace) -> Option<Self> {
        node.workers.serves(ns.as_str()).then(|| Self::all(node))
    }

    /// All nodes. Those marked as down in the log start out as unreachable, unless they shut down cleanly.
    pub fn all(node: &Arc<Node>) -> Self {
        let this_id = node.store.node();
        let members = internal::member_nodes(&node.store).into_iter();
        let (live, mut down): (Vec<_>, Vec<_>) =
            members.filter(|member| member.id != this_id).partition(|member| member.live);
        down.retain(|member| !internal::is_leaving(&node.store, member.id));
        let others = live.into_iter().map(|member| (member.id, member.info.name));
        Self {
            node: node.clone(),
            responsive: others.chain([(this_id, node.config.name.clone())]).collect(),
            unreachable: down.into_iter().map(|member| member.info.name).collect(),
        }
    }

    pub fn retain_node(&mut self, name: &str) {
        self.responsive.retain(|(_, node_name)| node_name == name);
        self.unreachable.retain(|node_name| node_name == name);
    }

    /// Names of the nodes whose sockets are missing from the responses so far.
    pub fn unreachable(&self) -> Vec<String> {
        self.unreachable.iter().cloned().collect()
    }

    pub async fn request<T: DeserializeOwned>(&mut self, request: &OperatorRequest) -> Vec<T> {
        let node = &self.node;
        let requests = self.responsive.iter().map(|(id, _)| async move {
            if *id == node.store.node() {
                return respond_locally(node, request).await?.parse();
            }
            json_request::send::<Option<T>>(&node.store, *id, request, ROUTER_TIMEOUT).await?
        });
        let outcomes = join_all(requests).await;
        let mut responses = Vec::new();
        for ((id, name), outcome) in std::mem::take(&mut self.responsive).into_iter().zip(outcomes) {
            match outcome {
                Some(response) => {
                    responses.push(response);
                    self.responsive.push((id, name));
                }
                None => _ = self.unreachable.insert(name),
            }
        }
        responses
    }

    /// Returns a page of socket counts, summed over all nodes.
    pub async fn counts<K: Ord + Clone + DeserializeOwned>(
        &mut self,
        request: &OperatorRequest,
        limit: usize,
    ) -> Page<K, usize> {
        Page::merge(self.request(request).await, limit, |sum, more| *sum += more)
    }

    /// Returns a page of sockets by sid. A client that has just recovered may be on two nodes; its newer socket wins.
    pub async fn sockets(
        &mut self,
        filter: SocketFilter,
        with_rooms: bool,
        after: Option<String>,
        limit: usize,
    ) -> Page<String, SocketReport> {
        let pages = self.request(&OperatorRequest::Sockets { filter, with_rooms, after, limit }).await;
        Page::merge(pages, limit, |kept: &mut SocketReport, other| {
            if other.generation > kept.generation {
                *kept = other;
            }
        })
    }
}

/// Returns this node's response, or `None` for a mutation while an upgrade in place is resuming clients, since they
/// would miss it.
pub(super) async fn respond_locally(node: &Node, request: &OperatorRequest) -> Option<JsonText> {
    node.workers.sync_with_workers(request.namespace()).await;
    let is_change = matches!(request, OperatorRequest::Emit(_) | OperatorRequest::Disconnect { .. });
    if is_change && node.upgrade.is_resuming_clients() {
        return None;
    }
    Some(node.workers.respond_to_operator(request, &node.config.name))
}
