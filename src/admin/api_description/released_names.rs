//! Keeps the names that earlier releases published for response schemas.
//!
//! Generated clients name their types after the schemas, so a name must keep its meaning. These names were originally
//! numbered in route order. New schemas are named after their Rust types instead, and need no row here.

use serde_json::{Map, Value};

const REFERENCE_PREFIX: &str = "#/components/schemas/";
/// JSON pointer from an operation to the reference to its response schema. `~1` escapes a slash.
const RESPONSE_REFERENCE: &str = "/responses/200/content/application~1json/schema/$ref";

/// Pairs of a released name and the id of an operation that returns its schema.
const RELEASED_NAMES: [(&str, &str); 44] = [
    ("Answer", "get_cluster"),
    ("Answer2", "get_cluster_history"),
    ("Answer3", "get_gaps"),
    ("Answer4", "get_namespaces"),
    ("Answer5", "get_rooms"),
    ("Answer6", "get_rooms_room"),
    ("Answer7", "get_rooms_room_messages"),
    ("Answer8", "get_rooms_room_messages_id"),
    ("Answer9", "get_rooms_room_messages_id_offline"),
    ("Answer10", "get_sids"),
    ("Answer11", "get_sids_sid"),
    ("Answer12", "get_users"),
    ("Answer13", "get_users_user"),
    ("Answer14", "get_users_user_rooms"),
    ("Answer15", "get_users_user_unread"),
    ("Answer16", "get_users_user_blocks"),
    ("Answer17", "get_bans"),
    ("Answer18", "get_state"),
    ("Answer19", "get_state_hash"),
    ("Answer20", "get_compact"),
    ("Answer21", "get_webhook"),
    ("Answer22", "get_nodes"),
    ("Answer23", "get_nodes_name"),
    ("Done", "delete_rooms_room"),
    ("Done2", "post_rooms_room_messages"),
    ("Done3", "post_rooms_room_messages_id"),
    ("Done4", "post_drain"),
    ("Done5", "delete_rooms_room_messages_id_reactions"),
    ("Done6", "post_direct"),
    ("Done7", "post_import"),
    ("Done8", "post_import_records"),
    ("Done9", "delete_users_user"),
    ("Done10", "post_users_user_disconnect"),
    ("Done11", "post_users_user_ban"),
    ("Done12", "post_users_user_join"),
    ("Done13", "post_users_user_leave"),
    ("Done14", "post_emit"),
    ("Done15", "post_retention_apply"),
    ("Done16", "post_snapshot"),
    ("Done17", "post_compact"),
    ("Done18", "post_webhook_skip"),
    ("Done19", "post_nodes"),
    ("Done20", "post_nodes_name_upgrade"),
    ("Done21", "post_nodes_name_check"),
];

/// Renames the response schemas and updates the operations' references. No other schema refers to them.
pub fn restore_released_names(paths: &mut Map<String, Value>, schemas: &mut Map<String, Value>) {
    let operations = paths.values_mut().filter_map(Value::as_object_mut).flat_map(Map::values_mut);
    let mut references: Vec<(Value, &mut Value)> = operations
        .filter_map(|operation| {
            let id = operation["operationId"].clone();
            Some((id, operation.pointer_mut(RESPONSE_REFERENCE)?))
        })
        .collect();
    for (released_name, operation_id) in RELEASED_NAMES {
        let Some((_, reference)) = references.iter().find(|(id, _)| id == operation_id) else { continue };
        let old_reference = Value::clone(reference);
        if let Some(generated_name) = old_reference.as_str().and_then(|path| path.strip_prefix(REFERENCE_PREFIX))
            && let Some(schema) = schemas.remove(generated_name)
        {
            schemas.insert(released_name.to_owned(), schema);
        }
        // Several operations may return the same schema.
        let uses_of_schema = references.iter_mut().filter(|(_, reference)| **reference == old_reference);
        for (_, reference) in uses_of_schema {
            **reference = format!("{REFERENCE_PREFIX}{released_name}").into();
        }
    }
}

#[cfg(test)]
mod tests {
    use schemars::JsonSchema;

    use super::*;
    use crate::{
        admin::{
            api_description::{
                openapi::build_openapi_document,
                route::{Route, read_route},
            },
            common::{
                handler_schemas::get_route_with_schemas,
                request_response::{AdminReadRequest, AdminReadResponse},
            },
            routes::ROUTES,
        },
        auth::operators::Role,
    };

    #[test]
    fn only_released_names_are_numbered() {
        let document = build_openapi_document(ROUTES);
        let schemas = document["components"]["schemas"].as_object().unwrap();
        for name in schemas.keys().filter(|name| name.ends_with(|c: char| c.is_ascii_digit())) {
            let is_released = RELEASED_NAMES.iter().any(|(released, _)| released == name);
            assert!(is_released, "two types share the name of {name}: give the new one another");
        }
        for (name, operation) in RELEASED_NAMES {
            assert!(schemas.contains_key(name), "{operation} has lost its schema {name}");
        }
    }

    #[test]
    fn new_route_gets_a_real_name_and_changes_no_other() {
        #[derive(serde::Serialize, JsonSchema)]
        struct Weather {
            degrees: u8,
        }
        let route = read_route(Role::Read, "/v1/weather", &[], "The weather.", || {
            async fn weather(read: AdminReadRequest) -> AdminReadResponse<Weather> {
                read.read_state(|_| Weather { degrees: 20 })
            }
            get_route_with_schemas(weather)
        });
        let existing = ROUTES.iter().map(|route| Route { method: route.method.clone(), ..*route });
        let mut document = build_openapi_document(&[route].into_iter().chain(existing).collect::<Vec<_>>());
        assert!(document["paths"].as_object_mut().unwrap().remove("/v1/weather").is_some());
        assert!(document["components"]["schemas"].as_object_mut().unwrap().remove("WeatherResponse").is_some());
        assert!(document == build_openapi_document(ROUTES), "the rest of the document is unchanged");
    }
}
