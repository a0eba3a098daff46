//! The table of admin routes. The router, the role, query key and requirement checks, and the OpenAPI document
//! ([`openapi`]) are all generated from it.

use std::sync::LazyLock;

use http::Method;

use super::{
    api_description::{
        openapi,
        route::{Route, monitoring_route, mutating_route, read_route},
    },
    common::{
        handler_schemas::{delete_route_with_schemas, get_route_with_schemas, post_route_with_schemas},
        requirement::Requirement,
    },
    events::{emit, event_stream, webhook, worker_link},
    monitoring::{client_count_history, dashboard_page_and_cors, deploy_summary, operation_list, status},
    nodes::{cluster_membership, node_actions},
    rooms::{
        direct_messages, import, message_edit, messages, namespace_queries, push_queries, record_import, room_data,
        room_queries, room_settings,
    },
    storage::{backup, compaction, retention, snapshot, state_dump},
    users::{mutes, profiles, room_and_user_deletion, session_queries, socket_disconnect, user_actions, user_queries},
};
use crate::auth::operators::Role::{self, Backend, Metrics, Monitor, Operate, Read, Worker};

const POST: Method = Method::POST;
const DELETE: Method = Method::DELETE;

/// Every route of the admin port. The OpenAPI document takes the types from the handler and an example response from
/// `src/docs/reference/admin.md`, so a new route needs an example there.
///
/// A row gives the required role, the path, the allowed query keys, a summary and the handler. `needs` overrides the
/// default `Requirement`, the condition that a node must meet to serve the route.
#[rustfmt::skip]
pub static ROUTES: &[Route] = &[
    monitoring_route("/", None, "The web dashboard.", || get_route_with_schemas(dashboard_page_and_cors::serve_dashboard)),
    monitoring_route("/livez", None, "Liveness probe: succeeds while the process should keep running.", || get_route_with_schemas(status::livez)),
    monitoring_route("/readyz", None, "Readiness probe: succeeds while the node should receive clients, or gives a one-word reason.",
        || get_route_with_schemas(status::readyz)),
    monitoring_route("/metrics", Some(Metrics), "Metrics for Prometheus.", || get_route_with_schemas(status::serve_metrics)),
    read_route(Monitor, "/openapi.json", &[], "This OpenAPI document.",
        || get_route_with_schemas(serve_openapi)).needs(Requirement::Process),
    read_route(Monitor, "/v1/cluster", &["consistency"], "The cluster and each of its nodes.",
        || get_route_with_schemas(status::cluster_status)).needs(Requirement::Process),
    read_route(Monitor, "/v1/cluster/history", &["consistency"], "Recent client counts for each node.",
        || get_route_with_schemas(client_count_history::get_client_count_history)).needs(Requirement::Process),
    read_route(Monitor, "/v1/events", &["type", "after", "follow"], "Streams cluster activity as server-sent events. All but node events require the `read` role.",
        || get_route_with_schemas(event_stream::stream_cluster_events)).needs(Requirement::Readiness).without_delaying_upgrade(),
    read_route(Monitor, "/v1/gaps", &["after", "consistency"], "Sessions that were opened or resumed since a position.",
        || get_route_with_schemas(status::list_reconnect_gaps)),
    read_route(Monitor, "/v1/namespaces", &["limit", "after", "consistency"], "Namespaces with their counts.",
        || get_route_with_schemas(namespace_queries::list_namespaces)),
    read_route(Read, "/v1/rooms", &["ns", "prefix", "limit", "after", "consistency"], "Rooms with their counts.",
        || get_route_with_schemas(room_queries::list_rooms)),
    read_route(Read, "/v1/rooms/{room}", &["ns", "limit", "after", "consistency"], "A room with its users and sessions.",
        || get_route_with_schemas(room_queries::get_room)),
    mutating_route(Backend, DELETE, "/v1/rooms/{room}", &["ns"], "Deletes a room with its history and memberships.",
        || delete_route_with_schemas(room_and_user_deletion::delete_room)),
    read_route(Read, "/v1/rooms/{room}/messages", &["ns", "before", "after", "limit", "what", "consistency"], "A room's history.",
        || get_route_with_schemas(messages::list_messages)),
    mutating_route(Backend, POST, "/v1/rooms/{room}/messages", &["ns"], "Posts a message, as the server or for a user.",
        || post_route_with_schemas(messages::post_message)),
    read_route(Read, "/v1/rooms/{room}/messages/{id}", &["ns", "consistency"], "A message.", || get_route_with_schemas(messages::get_message)),
    mutating_route(Backend, POST, "/v1/rooms/{room}/messages/{id}", &["ns"], "Replaces the text and the fields of a message.",
        || post_route_with_schemas(message_edit::edit_message)),
    mutating_route(Backend, DELETE, "/v1/rooms/{room}/messages/{id}", &["ns"], "Deletes a message, and notifies clients that show it.",
        || delete_route_with_schemas(messages::delete_message)),
    mutating_route(Backend, DELETE, "/v1/rooms/{room}/messages/{id}/reactions", &["ns", "emoji", "user"], "Removes reactions to a message.",
        || delete_route_with_schemas(messages::remove_reactions)),
    read_route(Read, "/v1/rooms/{room}/messages/{id}/offline", &["ns", "after", "consistency"], "Members who have been offline since before a message.",
        || get_route_with_schemas(push_queries::list_offline_recipients)),
    read_route(Read, "/v1/rooms/{room}/data", &["ns", "consistency"], "The data that a room stores for its members, with its `ETag`.",
        || get_route_with_schemas(room_data::get_room_data)),
    mutating_route(Backend, POST, "/v1/rooms/{room}/data", &["ns"], "Replaces the data that a room stores for its members.",
        || post_route_with_schemas(room_data::set_room_data)),
    mutating_route(Backend, POST, "/v1/rooms/{room}/settings", &["ns"], "Sets whether new members can read earlier messages.",
        || post_route_with_schemas(room_settings::set_room_settings)),
    read_route(Read, "/v1/rooms/{room}/mutes", &["ns", "limit", "after", "consistency"], "The users who are muted in a room.",
        || get_route_with_schemas(mutes::list_mutes)),
    mutating_route(Backend, POST, "/v1/direct", &["ns"], "Posts a message to a direct conversation.",
        || post_route_with_schemas(direct_messages::post_direct_message)),
    mutating_route(Backend, POST, "/v1/import", &[], "Imports messages with their original times, and notifies nobody.",
        || post_route_with_schemas(import::import_messages)),
    mutating_route(Backend, POST, "/v1/import/records", &[], "Imports lines of a file that `moim export` has written.",
        || post_route_with_schemas(record_import::import_records)),
    read_route(Read, "/v1/sids", &["ns", "node", "user", "limit", "after", "consistency"], "Sessions.", || get_route_with_schemas(session_queries::list_sessions)),
    read_route(Read, "/v1/sids/{sid}", &["consistency"], "A session.", || get_route_with_schemas(session_queries::get_session)),
    mutating_route(Backend, POST, "/v1/sids/{sid}/disconnect", &[], "Disconnects a socket of a worker, or cuts the connection of any session.",
        || post_route_with_schemas(socket_disconnect::disconnect_socket)).needs(Requirement::Service),
    read_route(Read, "/v1/users", &["ns", "prefix", "limit", "after", "consistency"], "Users with their counts.",
        || get_route_with_schemas(session_queries::list_users)),
    read_route(Read, "/v1/users/{user}", &["consistency"], "A user in all namespaces.", || get_route_with_schemas(session_queries::get_user)),
    read_route(Read, "/v1/users/{user}/rooms", &["ns", "limit", "after", "consistency"], "A user's rooms and conversations, with read marks and unread counts.",
        || get_route_with_schemas(user_queries::list_rooms_of_user)),
    read_route(Read, "/v1/users/{user}/unread", &["ns", "before", "after", "limit", "consistency"], "A user's unread messages in all rooms.",
        || get_route_with_schemas(push_queries::list_unread_messages)),
    read_route(Read, "/v1/users/{user}/blocks", &["ns", "consistency"], "The users that a user has blocked.",
        || get_route_with_schemas(user_queries::list_blocks)),
    mutating_route(Backend, DELETE, "/v1/users/{user}", &[], "Deletes all of a user's data, except a ban.",
        || delete_route_with_schemas(room_and_user_deletion::delete_user)),
    mutating_route(Backend, POST, "/v1/users/{user}/disconnect", &[], "Ends the user's sessions, or only cuts their connections.",
        || post_route_with_schemas(user_actions::disconnect_user)),
    mutating_route(Backend, POST, "/v1/users/{user}/ban", &[], "Ends the user's sessions and refuses new ones.",
        || post_route_with_schemas(user_actions::ban_user)),
    mutating_route(Backend, POST, "/v1/users/{user}/unban", &[], "Lifts a ban.", || post_route_with_schemas(user_actions::unban_user)),
    mutating_route(Backend, POST, "/v1/users/{user}/join", &["ns"], "Makes the user a member of a room.", || post_route_with_schemas(user_actions::add_user_to_room)),
    mutating_route(Backend, POST, "/v1/users/{user}/leave", &["ns"], "Removes the user from a room.", || post_route_with_schemas(user_actions::remove_user_from_room)),
    mutating_route(Backend, POST, "/v1/users/{user}/mute", &["ns"], "Makes the user read-only in a room.", || post_route_with_schemas(mutes::mute_user)),
    mutating_route(Backend, POST, "/v1/users/{user}/unmute", &["ns"], "Lifts a mute.", || post_route_with_schemas(mutes::unmute_user)),
    read_route(Read, "/v1/users/{user}/profile", &["ns", "consistency"], "The profile that the backend has set for a user.",
        || get_route_with_schemas(profiles::get_profile)),
    mutating_route(Backend, POST, "/v1/users/{user}/profile", &["ns"], "Sets what others see of a user, such as a display name.",
        || post_route_with_schemas(profiles::set_profile)),
    mutating_route(Backend, POST, "/v1/profiles", &["ns"], "Sets the profiles of many users.", || post_route_with_schemas(profiles::set_profiles)),
    read_route(Read, "/v1/bans", &["limit", "after", "consistency"], "Bans that are in force.", || get_route_with_schemas(user_actions::list_bans)),
    read_route(Read, "/v1/state", &["ns", "consistency"], "All sids, rooms and members in a namespace.", || get_route_with_schemas(state_dump::dump_state)),
    read_route(Monitor, "/v1/state/hash", &["index", "consistency"], "Hash of the state, which is equal on all nodes.",
        || get_route_with_schemas(state_dump::get_state_hash)).needs(Requirement::Process),
    read_route(Operate, "/v1/backup", &["stale"], "A backup: rooms, members, messages, reactions, read marks, blocks and bans of the cluster, as a file.", || get_route_with_schemas(backup::download_backup)),
    mutating_route(Operate, POST, "/v1/backup/done", &[], "Records that a backup was stored, which resets the overdue alert.",
        || post_route_with_schemas(backup::record_backup)),
    mutating_route(Backend, POST, "/v1/emit", &[], "Emits an event to connected and recovering clients.",
        || post_route_with_schemas(emit::emit_event).with_body_limit(emit::EMIT_BODY_BYTES_MAX)).needs(Requirement::Service),
    mutating_route(Operate, POST, "/v1/retention/apply", &[], "Applies lower history limits now, without waiting for `history.grace`.",
        || post_route_with_schemas(retention::apply_pending_fall)).needs(Requirement::Service),
    mutating_route(Operate, POST, "/v1/snapshot", &[], "Writes a snapshot of the state on this node.",
        || post_route_with_schemas(snapshot::take_snapshot)).needs(Requirement::State),
    mutating_route(Operate, POST, "/v1/compact", &[], "Removes deleted data from the files of all nodes.",
        || post_route_with_schemas(compaction::compact)).needs(Requirement::Service),
    read_route(Monitor, "/v1/compact", &["consistency"], "Progress of the last compaction on each node.",
        || get_route_with_schemas(compaction::get_compaction)).needs(Requirement::Membership),
    read_route(Read, "/v1/operations", &["consistency"], "Progress of the deletions, backups and snapshots that this node is running.",
        || get_route_with_schemas(operation_list::list_operations)),
    read_route(Read, "/v1/webhook", &["consistency"], "The webhook backlog, with its oldest event.",
        || get_route_with_schemas(webhook::get_webhook_backlog)),
    mutating_route(Operate, POST, "/v1/webhook/skip", &[], "Drops the oldest event of the webhook's backlog; the backend gets a gap.",
        || post_route_with_schemas(webhook::skip_webhook_event)).needs(Requirement::Service),
    mutating_route(Operate, POST, "/v1/deploy/end", &[], "Closes the deploy record, so that the next restart begins a new one.",
        || post_route_with_schemas(deploy_summary::end_deploy)).needs(Requirement::Service),
    mutating_route(Operate, POST, "/v1/drain", &["force"], "Takes this node out of service.", || post_route_with_schemas(node_actions::drain_this_node)),
    mutating_route(Operate, POST, "/v1/undrain", &[], "Returns this node to service.", || post_route_with_schemas(node_actions::undrain_this_node)),
    read_route(Monitor, "/v1/nodes", &["consistency"], "The cluster's members, as the leader sees them.",
        || get_route_with_schemas(cluster_membership::list_nodes)).needs(Requirement::Membership),
    mutating_route(Operate, POST, "/v1/nodes", &[], "Promotes a learner to voter.", || post_route_with_schemas(cluster_membership::promote_node)),
    read_route(Monitor, "/v1/nodes/{name}", &["consistency"], "One of the cluster's members.",
        || get_route_with_schemas(cluster_membership::get_node)).needs(Requirement::Membership),
    mutating_route(Operate, DELETE, "/v1/nodes/{name}", &[], "Removes a node permanently.", || delete_route_with_schemas(cluster_membership::remove_node)),
    mutating_route(Operate, POST, "/v1/nodes/{name}/drain", &["force"], "Takes a node out of service.", || post_route_with_schemas(node_actions::drain_node)),
    mutating_route(Operate, POST, "/v1/nodes/{name}/undrain", &[], "Returns a node to service.", || post_route_with_schemas(node_actions::undrain_node)),
    mutating_route(Operate, POST, "/v1/nodes/{name}/upgrade", &[], "Upgrades a node in place; its clients stay connected.",
        || post_route_with_schemas(node_actions::upgrade_node)).without_delaying_upgrade(),
    mutating_route(Operate, POST, "/v1/nodes/{name}/check", &[], "Checks the binary and settings with which a node would start, and reports what changes.",
        || post_route_with_schemas(node_actions::check_node_settings)),
    mutating_route(Operate, POST, "/v1/cluster/leader", &[], "Transfers leadership.", || post_route_with_schemas(node_actions::transfer_leadership)),
    Route { method: Method::GET, path: "/v1/workers/link", role: Some(Worker), query: Some(&[]), requirement: Requirement::Service, delays_upgrade: true,
        summary: "Upgrades the connection to a worker link.", handler: || get_route_with_schemas(worker_link::open_worker_link) },
];

/// `GET /openapi.json`. This handler lives here because its response is generated from the table.
async fn serve_openapi() -> openapi::OpenApiResponse {
    static OPENAPI_DOCUMENT: LazyLock<String> = LazyLock::new(|| openapi::build_openapi_document(ROUTES).to_string());
    openapi::OpenApiResponse(&OPENAPI_DOCUMENT)
}

pub(super) fn find_admin_route(method: &Method, path: &str) -> Option<&'static Route> {
    let method = if *method == Method::HEAD { &Method::GET } else { method };
    ROUTES.iter().find(|route| route.method == *method && route.path == path)
}

/// Returns the role that a request needs. An unknown path needs the lowest role that can use that method under `/v1`.
pub(super) fn required_role(method: &Method, path: &str) -> Option<Role> {
    match find_admin_route(method, path) {
        Some(route) => route.role,
        None if matches!(*method, Method::GET | Method::HEAD) => Some(Monitor),
        None => Some(Backend),
    }
}
