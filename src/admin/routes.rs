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
    access, backup, dashboard, deletion, emit, event_stream, messages, node_actions, nodes, openapi, path_rewrite,
    query_guard,
    request_response::AdminFailure,
    room_queries, session_queries, snapshot, state_dump, status, timeline,
    typed_handler::{TypedHandler, typed_delete, typed_get, typed_post},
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

const fn probe_route(
    path: &'static str,
    role: Option<Role>,
    summary: &'static str,
    handler: fn() -> TypedHandler,
) -> Route {
    Route { method: Method::GET, path, role, query: None, summary, handler }
}

const fn read_route(
    path: &'static str,
    query: QueryKeys,
    summary: &'static str,
    handler: fn() -> TypedHandler,
) -> Route {
    Route { method: Method::GET, path, role: Some(Role::Read), query: Some(query), summary, handler }
}

/// A read route that needs the role `operate`.
const fn export_route(
    path: &'static str,
    query: QueryKeys,
    summary: &'static str,
    handler: fn() -> TypedHandler,
) -> Route {
    Route { method: Method::GET, path, role: Some(Role::Operate), query: Some(query), summary, handler }
}

const fn mutating_route(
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
    probe_route("/", None, "The dashboard, a page for browsers.", || typed_get(dashboard::serve_dashboard)),
    probe_route("/livez", None, "Liveness probe: succeeds while the process should keep running.", || typed_get(status::livez)),
    probe_route("/readyz", None, "Readiness probe: whether the node may get clients, or in a word why not.",
        || typed_get(status::readyz)),
    probe_route("/metrics", Some(Role::Metrics), "Metrics for Prometheus.", || typed_get(status::serve_metrics)),
    read_route("/openapi.json", &[], "This description.", || typed_get(openapi::serve_openapi)),
    read_route("/v1/cluster", &["consistency"], "The cluster and each of its nodes.", || typed_get(status::cluster_status)),
    read_route("/v1/cluster/history", &["consistency"], "Clients of each node in the last minutes.",
        || typed_get(timeline::cluster_history)),
    read_route("/v1/events", &["type", "after", "follow"], "What happens in the cluster, as server-sent events.",
        || typed_get(event_stream::stream_events)),
    read_route("/v1/gaps", &["after", "consistency"], "Sessions that were opened or resumed since a position.",
        || typed_get(status::list_reconnect_gaps)),
    read_route("/v1/namespaces", &["consistency"], "Namespaces with their counts.", || typed_get(room_queries::list_namespaces)),
    read_route("/v1/rooms", &["ns", "prefix", "limit", "after", "consistency"], "Rooms with their counts.",
        || typed_get(room_queries::list_rooms)),
    read_route("/v1/rooms/{room}", &["ns", "limit", "after", "consistency"], "A room with its users and sessions.",
        || typed_get(room_queries::get_room)),
    mutating_route(DELETE, "/v1/rooms/{room}", &["ns"], "Deletes a room with its history and memberships.",
        || typed_delete(deletion::delete_room)),
    read_route("/v1/rooms/{room}/messages", &["ns", "before", "after", "limit", "consistency"], "History of a room.",
        || typed_get(messages::list_messages)),
    mutating_route(POST, "/v1/rooms/{room}/messages", &["ns"], "Posts a message, as the server or for a user.",
        || typed_post(messages::post_message)),
    read_route("/v1/rooms/{room}/messages/{id}", &["ns", "consistency"], "A message.", || typed_get(messages::get_message)),
    mutating_route(DELETE, "/v1/rooms/{room}/messages/{id}", &["ns"], "Deletes a message, and notifies clients that show it.",
        || typed_delete(messages::delete_message)),
    read_route("/v1/sids", &["ns", "node", "user", "limit", "after", "consistency"], "Sessions.", || typed_get(session_queries::list_sessions)),
    read_route("/v1/sids/{sid}", &["consistency"], "A session.", || typed_get(session_queries::get_session)),
    read_route("/v1/users", &["ns", "prefix", "limit", "after", "consistency"], "Users with their counts.",
        || typed_get(session_queries::list_users)),
    read_route("/v1/users/{user}", &["consistency"], "A user in all namespaces.", || typed_get(session_queries::get_user)),
    mutating_route(DELETE, "/v1/users/{user}", &[], "Deletes everything that is kept of a user, except a ban.",
        || typed_delete(deletion::delete_user)),
    mutating_route(POST, "/v1/users/{user}/disconnect", &[], "Ends the user's sessions, or only cuts their connections.",
        || typed_post(user_actions::disconnect_user)),
    mutating_route(POST, "/v1/users/{user}/ban", &[], "Ends the user's sessions and refuses new ones.",
        || typed_post(user_actions::ban_user)),
    mutating_route(POST, "/v1/users/{user}/unban", &[], "Ends a ban.", || typed_post(user_actions::unban_user)),
    mutating_route(POST, "/v1/users/{user}/join", &["ns"], "Makes the user a member of a room.", || typed_post(user_actions::add_user_to_room)),
    mutating_route(POST, "/v1/users/{user}/leave", &["ns"], "Takes the user out of a room.", || typed_post(user_actions::remove_user_from_room)),
    read_route("/v1/bans", &["limit", "after", "consistency"], "Bans that are in force.", || typed_get(user_actions::list_bans)),
    read_route("/v1/state", &["ns", "consistency"], "The maps of a whole namespace.", || typed_get(state_dump::dump_state)),
    read_route("/v1/state/hash", &["index", "consistency"], "Hash of the state, which is equal on all nodes.",
        || typed_get(state_dump::state_hash)),
    export_route("/v1/backup", &["stale"], "A backup: rooms, members, messages and bans of the cluster, as a file.", || typed_get(backup::download_backup)),
    mutating_route(POST, "/v1/emit", &[], "Sends an event that is not kept.",
        || typed_post(emit::emit_event).body_limit(emit::EMIT_BODY_BYTES_MAX)),
    mutating_route(POST, "/v1/snapshot", &[], "Writes a snapshot of the state on this node.", || typed_post(snapshot::take_snapshot)),
    mutating_route(POST, "/v1/drain", &["force"], "Takes this node out of service.", || typed_post(node_actions::drain_this_node)),
    mutating_route(POST, "/v1/undrain", &[], "Takes this node back into service.", || typed_post(node_actions::undrain_this_node)),
    read_route("/v1/nodes", &["consistency"], "The cluster's members, as the leader sees them.", || typed_get(nodes::list_nodes)),
    mutating_route(POST, "/v1/nodes", &[], "Gives a node a vote.", || typed_post(nodes::promote_node)),
    read_route("/v1/nodes/{name}", &["consistency"], "One of the cluster's members.", || typed_get(nodes::get_node)),
    mutating_route(DELETE, "/v1/nodes/{name}", &[], "Removes a node permanently.", || typed_delete(nodes::remove_node)),
    mutating_route(POST, "/v1/nodes/{name}/drain", &["force"], "Takes a node out of service.", || typed_post(node_actions::drain_node)),
    mutating_route(POST, "/v1/nodes/{name}/undrain", &[], "Takes a node back into service.", || typed_post(node_actions::undrain_node)),
    mutating_route(POST, "/v1/nodes/{name}/upgrade", &[], "Replaces a node's program; its clients stay connected.",
        || typed_post(node_actions::upgrade_node)),
    mutating_route(POST, "/v1/nodes/{name}/check", &[], "Checks the settings with which a restart would start a node.",
        || typed_post(node_actions::check_node_settings)),
    mutating_route(POST, "/v1/cluster/leader", &[], "Transfers leadership.", || typed_post(node_actions::transfer_leadership)),
];

/// Finds the route of a request.
pub(super) fn find_route(method: &Method, path: &str) -> Option<&'static Route> {
    let method = if *method == Method::HEAD { &Method::GET } else { method };
    ROUTES.iter().find(|route| route.method == *method && route.path == path)
}

/// Role that a request needs. An unknown path needs the role that most routes with that method need.
pub(super) fn required_role(method: &Method, path: &str) -> Option<Role> {
    match find_route(method, path) {
        Some(route) => route.role,
        None if matches!(*method, Method::GET | Method::HEAD) => Some(Role::Read),
        None => Some(Role::Operate),
    }
}

pub(super) fn admin_router(node: Arc<Node>) -> Router {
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
        .layer(from_fn_with_state(node.clone(), access::authorize_request))
        .with_state(node);
    // The path is rewritten in an outer router, because a layer of the inner one would run after routing.
    Router::new().fallback_service(routes).layer(map_request(path_rewrite::substitute_path_name))
}
