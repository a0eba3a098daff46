//! Describes each route's parameters, and their allowed values, for the OpenAPI document.

use moim_raft::command::{EMOJI_BYTES_MAX, cluster_event_types};
use serde_json::{Value, json};

use super::route::Route;
use crate::{
    admin::common::request_response::{PAGE_ROWS_DEFAULT, PAGE_ROWS_MAX},
    chat::wire::names::name_schema,
};

pub(super) fn openapi_parameters(route: &Route) -> Vec<Value> {
    let names = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_query = route.query_keys().iter().filter_map(|key| query_parameter(route, key));
    names.filter_map(path_parameter).chain(in_query).chain(header_parameters(route)).collect()
}

fn header_parameters(route: &Route) -> Vec<Value> {
    let header =
        |(name, about)| json!({ "name": name, "in": "header", "schema": { "type": "string" }, "description": about });
    let conditions = [
        ("If-Match", "Replaces the data only if it still has this `ETag`."),
        ("If-None-Match", "With `*`, stores the data only if the room has none."),
    ];
    if route.is_conditional() { conditions.map(header).into() } else { Vec::new() }
}

fn path_parameter(name: &str) -> Option<Value> {
    const ANY_NAME: &str = "Any name can be given, percent-encoded. For `.` and `..` write `-` and add `?name=..`.";
    let (schema, example, about) = match name {
        "room" => (name_schema(), "lobby", ANY_NAME),
        "user" => (name_schema(), "ada", ANY_NAME),
        "sid" => (sid_schema(), "b0HnAqZ4tKcWx1_R", "Session id, which the client knows as `socket.id`."),
        "name" => (name_schema(), "node1", "The node's name, or its id if two nodes share a name."),
        "id" => (position_schema(), "00000000007", "Id of a message."),
        _ => return None,
    };
    Some(
        json!({ "name": name, "in": "path", "required": true, "schema": schema, "example": example, "description": about }),
    )
}

fn query_parameter(route: &Route, key: &str) -> Option<Value> {
    let text = json!({ "type": "string" });
    let flag = |default: bool| json!({ "type": "boolean", "default": default });
    let (schema, about) = match key {
        "after" => (
            after_cursor_schema(route),
            "The list continues after this name, sid, id or position: `next` of the previous page.",
        ),
        "before" => (position_schema(), "Only entries before the message with this id."),
        "consistency" => (
            json!({ "type": "string", "enum": ["local", "linearizable"], "default": "local" }),
            "`linearizable` includes every change acknowledged before the request.",
        ),
        "emoji" => {
            let mut schema = name_schema();
            schema["maxLength"] = json!(EMOJI_BYTES_MAX);
            (schema, "Only reactions with this emoji. Its length is measured in UTF-8 bytes.")
        }
        "follow" => (flag(true), "False ends the response after the events that are known now."),
        "force" => (flag(false), "Drains even while another node is draining, unless the quorum would be lost."),
        "index" => (json!({ "type": "integer", "minimum": 0, "maximum": i64::MAX }), "A log index."),
        "limit" if route.path == "/v1/namespaces" => (
            json!({ "type": "integer", "minimum": 1, "maximum": PAGE_ROWS_MAX }),
            "Maximum number of rows. Without it, all are listed.",
        ),
        "limit" => (
            json!({ "type": "integer", "minimum": 1, "maximum": PAGE_ROWS_MAX, "default": PAGE_ROWS_DEFAULT }),
            "Maximum number of rows.",
        ),
        "node" => (text, "Only sessions on this node."),
        "ns" => (name_schema(), "Socket.IO namespace. The default is `/`."),
        "prefix" => (text, "Only names that begin with this text."),
        "stale" => (flag(false), "Uses the state of the responding node, even if it has no quorum."),
        "type" => {
            let any = cluster_event_types().join("|");
            let pattern = format!("^(({any})(,({any}))*)?$");
            (json!({ "type": "string", "pattern": pattern }), "Only events of these types, separated by commas.")
        }
        "user" => (name_schema(), "Filters by user."),
        "what" => (json!({ "type": "string", "enum": ["message"] }), "Only messages, without joins and leaves."),
        _ => return None,
    };
    Some(json!({ "name": key, "in": "query", "schema": schema, "description": about }))
}

fn after_cursor_schema(route: &Route) -> Value {
    match route.path {
        "/v1/events" | "/v1/rooms/{room}/messages" | "/v1/users/{user}/unread" => position_schema(),
        "/v1/gaps" => json!({ "type": "string", "pattern": "^[0-9]{1,19}$" }),
        "/v1/sids" => sid_schema(),
        _ => name_schema(),
    }
}

fn position_schema() -> Value {
    json!({ "type": "string", "pattern": "^[0-9a-z]{11}$" })
}

fn sid_schema() -> Value {
    json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]{16}([A-Za-z0-9_-]{4})?$" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::routes::ROUTES;

    #[test]
    fn every_path_and_query_parameter_is_described() {
        for route in ROUTES {
            let expected = route.path.matches('{').count() + route.query_keys().len() + header_parameters(route).len();
            assert_eq!(openapi_parameters(route).len(), expected, "{}", route.path);
        }
    }
}
