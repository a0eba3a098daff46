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
    access, act,
    answer::AdminFailure,
    backup, delete as deletion, emit, events, inspect, messages, nodes, openapi, page, path, query, snapshot, status,
    timeline,
    typed::{Typed, delete, get, post},
    users, who, whole,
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
    pub(super) about: &'static str,
    handler: fn() -> Typed,
}

type Keys = &'static [&'static str];

const fn probe(path: &'static str, role: Option<Role>, about: &'static str, handler: fn() -> Typed) -> Route {
    Route { method: Method::GET, path, role, query: None, about, handler }
}

const fn read(path: &'static str, query: Keys, about: &'static str, handler: fn() -> Typed) -> Route {
    Route { method: Method::GET, path, role: Some(Role::Read), query: Some(query), about, handler }
}

/// A read route that needs the role `operate`.
const fn export(path: &'static str, query: Keys, about: &'static str, handler: fn() -> Typed) -> Route {
    Route { method: Method::GET, path, role: Some(Role::Operate), query: Some(query), about, handler }
}

const fn change(method: Method, path: &'static str, query: Keys, about: &'static str, handler: fn() -> Typed) -> Route {
    Route { method, path, role: Some(Role::Operate), query: Some(query), about, handler }
}

impl Route {
    pub(super) fn handler(&self) -> Typed {
        (self.handler)()
    }

    /// Allowed query keys. Empty for a route that allows any key.
    pub(super) fn keys(&self) -> &'static [&'static str] {
        self.query.unwrap_or_default()
    }
}

const POST: Method = Method::POST;
const DELETE: Method = Method::DELETE;

/// Every route of the admin port. The OpenAPI document takes the types from the handler and an example response from
/// `README.md`, so a new route needs an example there.
#[rustfmt::skip]
pub static ROUTES: &[Route] = &[
    probe("/", None, "The dashboard, a page for browsers.", || get(page::dashboard)),
    probe("/livez", None, "Liveness probe: succeeds while the process should keep running.", || get(status::livez)),
    probe("/readyz", None, "Readiness probe: whether the node may get clients, or in a word why not.",
        || get(status::readyz)),
    probe("/metrics", Some(Role::Metrics), "Metrics for Prometheus.", || get(status::metrics)),
    read("/openapi.json", &[], "This description.", || get(openapi::openapi)),
    read("/v1/cluster", &["consistency"], "The cluster and each of its nodes.", || get(status::cluster)),
    read("/v1/cluster/history", &["consistency"], "Clients of each node in the last minutes.",
        || get(timeline::history)),
    read("/v1/events", &["type", "after", "follow"], "What happens in the cluster, as server-sent events.",
        || get(events::events)),
    read("/v1/gaps", &["after", "consistency"], "Sessions that were opened or resumed since a position.",
        || get(status::gaps)),
    read("/v1/namespaces", &["consistency"], "Namespaces with their counts.", || get(inspect::namespaces)),
    read("/v1/rooms", &["ns", "prefix", "limit", "after", "consistency"], "Rooms with their counts.",
        || get(inspect::rooms)),
    read("/v1/rooms/{room}", &["ns", "limit", "after", "consistency"], "A room with its users and sessions.",
        || get(inspect::room)),
    change(DELETE, "/v1/rooms/{room}", &["ns"], "Deletes a room with its history and memberships.",
        || delete(deletion::room)),
    read("/v1/rooms/{room}/messages", &["ns", "before", "after", "limit", "consistency"], "History of a room.",
        || get(messages::list)),
    change(POST, "/v1/rooms/{room}/messages", &["ns"], "Posts a message, as the server or for a user.",
        || post(messages::post)),
    read("/v1/rooms/{room}/messages/{id}", &["ns", "consistency"], "A message.", || get(messages::one)),
    change(DELETE, "/v1/rooms/{room}/messages/{id}", &["ns"], "Deletes a message, and notifies clients that show it.",
        || delete(messages::delete)),
    read("/v1/sids", &["ns", "node", "user", "limit", "after", "consistency"], "Sessions.", || get(who::sids)),
    read("/v1/sids/{sid}", &["consistency"], "A session.", || get(who::sid)),
    read("/v1/users", &["ns", "prefix", "limit", "after", "consistency"], "Users with their counts.",
        || get(who::users)),
    read("/v1/users/{user}", &["consistency"], "A user in all namespaces.", || get(who::user)),
    change(DELETE, "/v1/users/{user}", &[], "Deletes everything that is kept of a user, except a ban.",
        || delete(deletion::user)),
    change(POST, "/v1/users/{user}/disconnect", &[], "Ends the user's sessions, or only cuts their connections.",
        || post(users::disconnect)),
    change(POST, "/v1/users/{user}/ban", &[], "Ends the user's sessions and refuses new ones.",
        || post(users::ban)),
    change(POST, "/v1/users/{user}/unban", &[], "Ends a ban.", || post(users::unban)),
    change(POST, "/v1/users/{user}/join", &["ns"], "Makes the user a member of a room.", || post(users::join)),
    change(POST, "/v1/users/{user}/leave", &["ns"], "Takes the user out of a room.", || post(users::leave)),
    read("/v1/bans", &["limit", "after", "consistency"], "Bans that are in force.", || get(users::bans)),
    read("/v1/state", &["ns", "consistency"], "The maps of a whole namespace.", || get(whole::state)),
    read("/v1/state/hash", &["index", "consistency"], "Hash of the state, which is equal on all nodes.",
        || get(whole::hash)),
    export("/v1/backup", &["stale"], "A backup: rooms, members, messages and bans of the cluster, as a file.", || get(backup::backup)),
    change(POST, "/v1/emit", &[], "Sends an event that is not kept.",
        || post(emit::emit).at_most(emit::BODY_BYTES_MAX)),
    change(POST, "/v1/snapshot", &[], "Writes a snapshot of the state on this node.", || post(snapshot::snapshot)),
    change(POST, "/v1/drain", &["force"], "Takes this node out of service.", || post(act::drain)),
    change(POST, "/v1/undrain", &[], "Takes this node back into service.", || post(act::undrain)),
    read("/v1/nodes", &["consistency"], "The cluster's members, as the leader sees them.", || get(nodes::list)),
    change(POST, "/v1/nodes", &[], "Gives a node a vote.", || post(nodes::post)),
    read("/v1/nodes/{name}", &["consistency"], "One of the cluster's members.", || get(nodes::one)),
    change(DELETE, "/v1/nodes/{name}", &[], "Removes a node permanently.", || delete(nodes::remove)),
    change(POST, "/v1/nodes/{name}/drain", &["force"], "Takes a node out of service.", || post(act::drain_node)),
    change(POST, "/v1/nodes/{name}/undrain", &[], "Takes a node back into service.", || post(act::undrain_node)),
    change(POST, "/v1/nodes/{name}/upgrade", &[], "Replaces a node's program; its clients stay connected.",
        || post(act::upgrade_node)),
    change(POST, "/v1/nodes/{name}/check", &[], "Checks the settings with which a restart would start a node.",
        || post(act::check_node)),
    change(POST, "/v1/cluster/leader", &[], "Transfers leadership.", || post(act::hand_over)),
];

/// Finds the route of a request.
pub(super) fn find(method: &Method, path: &str) -> Option<&'static Route> {
    let method = if *method == Method::HEAD { &Method::GET } else { method };
    ROUTES.iter().find(|route| route.method == *method && route.path == path)
}

/// Role that a request needs. An unknown path needs the role that most routes with that method need.
pub(super) fn needed(method: &Method, path: &str) -> Option<Role> {
    match find(method, path) {
        Some(route) => route.role,
        None if matches!(*method, Method::GET | Method::HEAD) => Some(Role::Read),
        None => Some(Role::Operate),
    }
}

pub(super) fn router(node: Arc<Node>) -> Router {
    let routes = ROUTES.iter().fold(Router::new(), |router, route| router.route(route.path, route.handler().router));
    let routes = routes
        .route_layer(from_fn(query::guard))
        .fallback(async || AdminFailure::not_found("there is no such route; GET /openapi.json describes all"))
        .method_not_allowed_fallback(async |path: MatchedPath| {
            let methods = ROUTES.iter().filter(|route| route.path == path.as_str()).map(|route| route.method.as_str());
            let message = format!("this route accepts {}", methods.collect::<Vec<_>>().join(" or "));
            AdminFailure::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", message)
        })
        // Added last, so that the access check runs before everything else.
        .layer(from_fn_with_state(node.clone(), access::guard))
        .with_state(node);
    // The path is rewritten in an outer router, because a layer of the inner one would run after routing.
    Router::new().fallback_service(routes).layer(map_request(path::fill_in))
}
