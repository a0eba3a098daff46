//! Table of the admin routes. The router, the checks of roles and query keys, and the OpenAPI document
//! ([`super::openapi`]) are generated from it.

use std::sync::Arc;

use axum::{
    Router,
    extract::MatchedPath,
    middleware::{from_fn, from_fn_with_state, map_request},
};
use http::{Method, StatusCode};

use super::{
    access, backup, dashboard, deletion, emit, events, messages, node_actions, nodes, openapi, path_rewrite,
    query_guard,
    request_response::AdminFailure,
    room_queries, session_queries, snapshot, state_dump, status, timeline,
    typed_handler::{TypedHandler, delete, get, post},
    user_actions,
};
use crate::{auth::operators::Role, node::Node};

/// One method of one path.
pub struct Route {
    pub method: Method,
    /// Path in axum's form: `{name}` stands for one segment.
    pub path: &'static str,
    /// Role that a token needs. `None` if the route is open to everybody who can reach the port.
    pub role: Option<Role>,
    /// Keys that the query may have. `None` allows any key, because balancers and scrapers add their own.
    pub(super) query: Option<&'static [&'static str]>,
    /// One sentence on the route's purpose, for the OpenAPI document.
    pub(super) summary: &'static str,
    handler: fn() -> TypedHandler,
}

type QueryKeys = &'static [&'static str];

const fn probe(path: &'static str, role: Option<Role>, summary: &'static str, handler: fn() -> TypedHandler) -> Route {
    Route { method: Method::GET, path, role, query: None, summary, handler }
}

const fn read(path: &'static str, query: QueryKeys, summary: &'static str, handler: fn() -> TypedHandler) -> Route {
    Route { method: Method::GET, path, role: Some(Role::Read), query: Some(query), summary, handler }
}

/// A read route that needs the role `operate`.
const fn export(path: &'static str, query: QueryKeys, summary: &'static str, handler: fn() -> TypedHandler) -> Route {
    Route { method: Method::GET, path, role: Some(Role::Operate), query: Some(query), summary, handler }
}

const fn change(
    method: Method,
    path: &'static str,
    query: QueryKeys,
    summary: &'static str,
    handler: fn() -> TypedHandler,
) -> Route {
    Route { method, path, role: Some(Role::Operate), query: Some(query), summary, handler }
}

impl Route {
    pub(super) fn handler(&self) -> TypedHandler {
        (self.handler)()
    }

    /// Allowed query keys. Empty for a route that allows any key.
    pub(super) fn query_keys(&self) -> &'static [&'static str] {
        self.query.unwrap_or_default()
    }
}

const POST: Method = Method::POST;
const DELETE: Method = Method::DELETE;

/// Every route of the admin port. The OpenAPI document takes the types from the handler and an example response from
/// `README.md`, so a new route needs an example there.
#[rustfmt::skip]
pub static ROUTES: &[Route] = &[
    probe("/", None, "The dashboard, a page for browsers.", || get(dashboard::dashboard)),
    probe("/livez", None, "Liveness probe: succeeds while the process should keep running.", || get(status::livez)),
    probe("/readyz", None, "Readiness probe: whether the node may get clients, or in a word why not.",
        || get(status::readyz)),
    probe("/metrics", Some(Role::Metrics), "Metrics for Prometheus.", || get(status::metrics)),
    read("/openapi.json", &[], "This description.", || get(openapi::openapi)),
    read("/v1/cluster", &["consistency"], "The cluster and each of its nodes.", || get(status::cluster_status)),
    read("/v1/cluster/history", &["consistency"], "Clients of each node in the last minutes.",
        || get(timeline::cluster_history)),
    read("/v1/events", &["type", "after", "follow"], "What happens in the cluster, as server-sent events.",
        || get(events::stream_events)),
    read("/v1/gaps", &["after", "consistency"], "Sessions that were opened or resumed since a position.",
        || get(status::list_gaps)),
    read("/v1/namespaces", &["consistency"], "Namespaces with their counts.", || get(room_queries::list_namespaces)),
    read("/v1/rooms", &["ns", "prefix", "limit", "after", "consistency"], "Rooms with their counts.",
        || get(room_queries::list_rooms)),
    read("/v1/rooms/{room}", &["ns", "limit", "after", "consistency"], "A room with its users and sessions.",
        || get(room_queries::get_room)),
    change(DELETE, "/v1/rooms/{room}", &["ns"], "Deletes a room with its history and memberships.",
        || delete(deletion::delete_room)),
    read("/v1/rooms/{room}/messages", &["ns", "before", "after", "limit", "consistency"], "History of a room.",
        || get(messages::list_messages)),
    change(POST, "/v1/rooms/{room}/messages", &["ns"], "Posts a message, as the server or for a user.",
        || post(messages::post_message)),
    read("/v1/rooms/{room}/messages/{id}", &["ns", "consistency"], "A message.", || get(messages::get_message)),
    change(DELETE, "/v1/rooms/{room}/messages/{id}", &["ns"], "Deletes a message, and notifies clients that show it.",
        || delete(messages::delete_message)),
    read("/v1/sids", &["ns", "node", "user", "limit", "after", "consistency"], "Sessions.", || get(session_queries::list_sessions)),
    read("/v1/sids/{sid}", &["consistency"], "A session.", || get(session_queries::get_session)),
    read("/v1/users", &["ns", "prefix", "limit", "after", "consistency"], "Users with their counts.",
        || get(session_queries::list_users)),
    read("/v1/users/{user}", &["consistency"], "A user in all namespaces.", || get(session_queries::get_user)),
    change(DELETE, "/v1/users/{user}", &[], "Deletes everything that is kept of a user, except a ban.",
        || delete(deletion::delete_user)),
    change(POST, "/v1/users/{user}/disconnect", &[], "Ends the user's sessions, or only cuts their connections.",
        || post(user_actions::disconnect)),
    change(POST, "/v1/users/{user}/ban", &[], "Ends the user's sessions and refuses new ones.",
        || post(user_actions::ban)),
    change(POST, "/v1/users/{user}/unban", &[], "Ends a ban.", || post(user_actions::unban)),
    change(POST, "/v1/users/{user}/join", &["ns"], "Makes the user a member of a room.", || post(user_actions::join)),
    change(POST, "/v1/users/{user}/leave", &["ns"], "Takes the user out of a room.", || post(user_actions::leave)),
    read("/v1/bans", &["limit", "after", "consistency"], "Bans that are in force.", || get(user_actions::list_bans)),
    read("/v1/state", &["ns", "consistency"], "The maps of a whole namespace.", || get(state_dump::dump_state)),
    read("/v1/state/hash", &["index", "consistency"], "Hash of the state, which is equal on all nodes.",
        || get(state_dump::state_hash)),
    export("/v1/backup", &["stale"], "A backup: rooms, members, messages and bans of the cluster, as a file.", || get(backup::download_backup)),
    change(POST, "/v1/emit", &[], "Sends an event that is not kept.",
        || post(emit::emit).body_limit(emit::BODY_BYTES_MAX)),
    change(POST, "/v1/snapshot", &[], "Writes a snapshot of the state on this node.", || post(snapshot::take_snapshot)),
    change(POST, "/v1/drain", &["force"], "Takes this node out of service.", || post(node_actions::drain)),
    change(POST, "/v1/undrain", &[], "Takes this node back into service.", || post(node_actions::undrain)),
    read("/v1/nodes", &["consistency"], "The cluster's members, as the leader sees them.", || get(nodes::list_nodes)),
    change(POST, "/v1/nodes", &[], "Gives a node a vote.", || post(nodes::promote_node)),
    read("/v1/nodes/{name}", &["consistency"], "One of the cluster's members.", || get(nodes::get_node)),
    change(DELETE, "/v1/nodes/{name}", &[], "Removes a node permanently.", || delete(nodes::remove_node)),
    change(POST, "/v1/nodes/{name}/drain", &["force"], "Takes a node out of service.", || post(node_actions::drain_node)),
    change(POST, "/v1/nodes/{name}/undrain", &[], "Takes a node back into service.", || post(node_actions::undrain_node)),
    change(POST, "/v1/nodes/{name}/upgrade", &[], "Replaces a node's program; its clients stay connected.",
        || post(node_actions::upgrade_node)),
    change(POST, "/v1/nodes/{name}/check", &[], "Checks the settings with which a restart would start a node.",
        || post(node_actions::check_node)),
    change(POST, "/v1/cluster/leader", &[], "Transfers leadership.", || post(node_actions::transfer_leadership)),
];

/// Finds the route of a request.
pub(super) fn find(method: &Method, path: &str) -> Option<&'static Route> {
    let method = if *method == Method::HEAD { &Method::GET } else { method };
    ROUTES.iter().find(|route| route.method == *method && route.path == path)
}

/// Role that a request needs. An unknown path needs the role that most routes with that method need.
pub(super) fn required_role(method: &Method, path: &str) -> Option<Role> {
    match find(method, path) {
        Some(route) => route.role,
        None if matches!(*method, Method::GET | Method::HEAD) => Some(Role::Read),
        None => Some(Role::Operate),
    }
}

pub(super) fn router(node: Arc<Node>) -> Router {
    let routes = ROUTES.iter().fold(Router::new(), |router, route| router.route(route.path, route.handler().router));
    let routes = routes
        .route_layer(from_fn(query_guard::refuse_unknown_keys))
        .fallback(async || AdminFailure::not_found("there is no such route; GET /openapi.json describes all"))
        .method_not_allowed_fallback(async |path: MatchedPath| {
            let methods = ROUTES.iter().filter(|route| route.path == path.as_str()).map(|route| route.method.as_str());
            let message = format!("this route accepts {}", methods.collect::<Vec<_>>().join(" or "));
            AdminFailure::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
        })
        // Added last, so that the access check runs before everything else.
        .layer(from_fn_with_state(node.clone(), access::authorize))
        .with_state(node);
    // The path is rewritten in an outer router, because a layer of the inner one would run after routing.
    Router::new().fallback_service(routes).layer(map_request(path_rewrite::substitute_name))
}
