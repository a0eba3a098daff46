//! `GET /openapi.json`: the description of this API in OpenAPI 3.1, for client generators and API browsers.
//!
//! ```text
//! routes (table) ─▶ paths, roles, requirements ┐
//! handlers' types ─▶ JSON schemas ─────────────┼─▶ document
//! manual (admin.md) ──▶ example responses ─────┘
//! ```

use axum::response::{IntoResponse, Response};
use http::header;
use schemars::{
    SchemaGenerator,
    generate::{Contract, SchemaSettings},
};
use serde_json::{Map, Value, json};

use super::{openapi_parameters::openapi_parameters, released_names::restore_released_names, route::Route};
use crate::{
    admin::common::{
        handler_schemas::{ContentSpec, HandlerResponse},
        requirement::Requirement,
    },
    auth::operators::Role,
    workers::WORKER_PROTOCOL,
};

/// The admin API manual. Its examples are tested against a running node.
const ADMIN_MANUAL: &str = include_str!("../../docs/reference/admin.md");

struct OpenApiCommonError {
    status: &'static str,
    codes: &'static [&'static str],
    description: &'static str,
    applies: fn(&Route) -> bool,
}

const OPENAPI_COMMON_ERRORS: [OpenApiCommonError; 9] = [
    OpenApiCommonError {
        status: "400",
        codes: &["bad_request"],
        description: "The request is invalid.",
        applies: |_| true,
    },
    OpenApiCommonError {
        status: "401",
        codes: &["unauthorized"],
        description: "The token is missing or unknown.",
        applies: |_| true,
    },
    OpenApiCommonError {
        status: "403",
        codes: &["forbidden"],
        description: "The token's role may not do this. Without tokens: the request comes from another site.",
        applies: |_| true,
    },
    OpenApiCommonError {
        status: "404",
        codes: &["not_found"],
        description: "The resource does not exist.",
        applies: |route| {
            let names_resource =
                route.path.contains('{') || route.query_keys().iter().any(|key| ["ns", "index"].contains(key));
            // A mutation may name a node or a namespace in its body.
            names_resource || route.is_privileged()
        },
    },
    OpenApiCommonError {
        status: "409",
        codes: &["refused", "needs_restart", "ambiguous", "mid_reused", "stale_revision"],
        description: "It would not be safe or is not possible now, a node can be restarted but not upgraded in place, two nodes have \
                the name, the `mid` belongs to another message, or an edit is outdated. The message says what to do.",
        applies: |route| route.is_privileged() || route.path.contains("{name}") || route.path.ends_with("/data"),
    },
    OpenApiCommonError {
        status: "412",
        codes: &["precondition_failed"],
        description: "The data is not what `If-Match` or `If-None-Match` expects. Nothing was changed.",
        applies: Route::is_conditional,
    },
    OpenApiCommonError {
        status: "413",
        codes: &["too_large"],
        description: "The request's body is too large.",
        applies: |route| route.is_privileged(),
    },
    OpenApiCommonError {
        status: "503",
        codes: &["unavailable"],
        description: "This node does not meet the route's requirement, there is no quorum, or a node does not \
                respond. A retry may succeed. With `executed: false`, the request had no effect and \
                can be sent to another node.",
        applies: |route| route.requirement > Requirement::Process || route.query_keys().contains(&"consistency"),
    },
    OpenApiCommonError {
        status: "507",
        codes: &["disk_full"],
        description: "The change would add data, and the cluster's disks are full. It was not made.",
        applies: |route| route.is_privileged(),
    },
];

pub struct OpenApiResponse(pub &'static str);

impl IntoResponse for OpenApiResponse {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, "application/json")], self.0).into_response()
    }
}

impl HandlerResponse for OpenApiResponse {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        axum::Json::<Map<String, Value>>::content(schemas)
    }
}

fn schema_settings(contract: Contract) -> SchemaSettings {
    SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
        settings.contract = contract;
        settings.inline_subschemas = false;
    })
}

pub fn build_openapi_document(routes: &[Route]) -> Value {
    // A field may be optional in a request but always present in a response, so each side has its own schemas.
    let mut request_schemas =
        schema_settings(Contract::Deserialize).with(|settings| settings.inline_subschemas = true).into_generator();
    let mut response_schemas = schema_settings(Contract::Serialize).into_generator();
    let mut paths: Map<String, Value> = Map::new();
    for route in routes {
        let operation = openapi_operation(route, routes, &mut request_schemas, &mut response_schemas);
        let methods = paths.entry(route.path).or_insert_with(|| json!({}));
        methods[route.method.as_str().to_ascii_lowercase()] = operation;
    }
    let apply_transforms = true;
    let mut schemas = response_schemas.take_definitions(apply_transforms);
    restore_released_names(&mut paths, &mut schemas);
    let errors: Map<String, Value> =
        OPENAPI_COMMON_ERRORS.iter().map(|error| (error.status.to_owned(), error.response())).collect();
    let about = "Every node serves the whole cluster on its admin port. Every read returns `applied`, the minimum log \
                 index that it reflects, and `consistency`. In a request, `null`, `[]` and `{}` all stand \
                 for an empty object or list.";
    json!({
        "openapi": "3.1.0",
        "info": { "title": "moim", "version": env!("CARGO_PKG_VERSION"), "description": about, "license": openapi_license() },
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": errors,
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn openapi_license() -> Value {
    json!({ "name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE") })
}

fn openapi_responses(route: &Route, all_routes: &[Route], response_schemas: &mut SchemaGenerator) -> Value {
    let response = (route.handler().response)(response_schemas);
    let mut content = openapi_content(&response);
    let is_json = response.schema.is_some();
    if is_json && let Some(example) = parse_manual_examples().find(|example| example.matches_route(route, all_routes)) {
        content[response.media_type]["example"] = example.response;
    }
    let mut responses = match route.role {
        Some(Role::Worker) => {
            let description =
                format!("The request had `Upgrade: {WORKER_PROTOCOL}`, and the connection is now a link.");
            json!({ "101": { "description": description } })
        }
        _ => json!({ "200": { "description": "Success.", "content": content } }),
    };
    for error in OPENAPI_COMMON_ERRORS.iter().filter(|error| (error.applies)(route)) {
        responses[error.status] = json!({ "$ref": format!("#/components/responses/{}", error.status) });
    }
    let is_probe_or_page = route.role.is_none();
    if is_probe_or_page {
        responses["503"] = json!({ "description": "Unavailable. The body gives the reason.", "content": content });
    }
    responses
}

fn openapi_operation(
    route: &Route,
    all_routes: &[Route],
    request_schemas: &mut SchemaGenerator,
    response_schemas: &mut SchemaGenerator,
) -> Value {
    let responses = openapi_responses(route, all_routes, response_schemas);
    let mut operation = json!({
        "operationId": openapi_operation_id(route),
        "summary": route.summary,
        "description": route.requirement.description(),
        "x-requirement": route.requirement,
        "tags": [openapi_operation_tag(route)],
        "parameters": openapi_parameters(route),
        "responses": responses,
    });
    if let Some(role) = route.role {
        // The empty entry makes the token optional, because a loopback port may have no tokens.
        operation["security"] = json!([{ "token": [] }, {}]);
        let role_sentence = format!("Requires the `{role}` role if tokens are configured.");
        operation["description"] = json!(format!("{role_sentence} {}", route.requirement.description()));
    }
    if let Some(body) = (route.handler().body)(request_schemas) {
        let example: Option<Value> = body.example.and_then(|example| serde_json::from_str(example).ok());
        let mut content = openapi_content(&body);
        content[body.media_type]["example"] = json!(example);
        // A missing body counts as `{}`, so a body is required only if it has a required member, or a choice of them.
        let is_required = body
            .schema
            .as_ref()
            .is_some_and(|schema| schema.get("required").is_some() || schema.get("oneOf").is_some());
        operation["requestBody"] = json!({ "content": content, "required": is_required });
    }
    operation
}

fn openapi_content(content: &ContentSpec) -> Value {
    let schema = content.schema.clone().map_or_else(|| json!({ "type": "string" }), schemars::Schema::to_value);
    json!({ content.media_type: { "schema": schema } })
}

impl OpenApiCommonError {
    fn response(&self) -> Value {
        let mut error = json!({
            "type": "object",
            "properties": { "code": { "enum": self.codes }, "message": { "type": "string" } },
            "required": ["code", "message"],
        });
        if self.status == "503" {
            error["properties"]["executed"] = json!({ "type": "boolean" });
        }
        let schema = json!({ "type": "object", "properties": { "error": error }, "required": ["error"] });
        json!({ "description": self.description, "content": { "application/json": { "schema": schema } } })
    }
}

fn path_words_without_version(route: &Route) -> impl Iterator<Item = &str> {
    route.path.split(['/', '.']).filter(|part| !["", "v1"].contains(part))
}

/// Name of the function in generated clients, such as `get_rooms_room_messages`.
fn openapi_operation_id(route: &Route) -> String {
    let method = route.method.as_str().to_ascii_lowercase();
    let words = path_words_without_version(route).map(|part| part.trim_matches(['{', '}']));
    std::iter::once(&*method).chain(words).collect::<Vec<_>>().join("_")
}

fn openapi_operation_tag(route: &Route) -> &str {
    if route.path.starts_with("/v1/") { path_words_without_version(route).next().unwrap_or_default() } else { "node" }
}

struct ManualResponseExample {
    method: &'static str,
    path: &'static str,
    response: Value,
}

/// Parses the manual's examples. Each is an HTTP block followed by a JSON block.
fn parse_manual_examples() -> impl Iterator<Item = ManualResponseExample> {
    ADMIN_MANUAL.split("```http\n").skip(1).filter_map(|text| {
        let (request, rest) = text.split_once("```")?;
        let (method, target) = request.lines().next()?.split_once(' ')?;
        let json = rest.trim_start().strip_prefix("```json\n")?.split_once("```")?.0;
        let path = target.split_once('?').map_or(target, |(path, _)| path);
        Some(ManualResponseExample { method, path, response: serde_json::from_str(json).ok()? })
    })
}

impl ManualResponseExample {
    fn matches_route(&self, route: &Route, all_routes: &[Route]) -> bool {
        let parts = self.path.split('/');
        let pattern = route.path.split('/');
        let fits_pattern = parts.clone().count() == pattern.clone().count()
            && parts.zip(pattern).all(|(part, pattern)| part == pattern || pattern.starts_with('{'));
        // A literal route takes precedence over one with parameters.
        let is_literal_path_of_another =
            all_routes.iter().any(|other| other.path == self.path && other.path != route.path);
        self.method == route.method.as_str() && fits_pattern && !is_literal_path_of_another
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::routes::ROUTES;

    #[test]
    fn every_route_has_a_summary() {
        for route in ROUTES {
            assert!(route.summary.ends_with('.'), "{}: a sentence says what it is for", route.path);
        }
    }

    #[test]
    fn every_json_response_has_an_example_in_the_manual() {
        let mut response_schemas = SchemaGenerator::default();
        for route in ROUTES.iter().filter(|route| route.path != "/openapi.json") {
            let is_json = (route.handler().response)(&mut response_schemas).schema.is_some();
            let has_example = parse_manual_examples().any(|example| example.matches_route(route, ROUTES));
            // The manual may show a mutation as a command instead.
            let is_shown = has_example || route.is_privileged();
            assert!(!is_json || is_shown, "{} {} is not in src/docs/reference/admin.md", route.method, route.path);
        }
    }

    #[test]
    fn operation_ids_are_unique() {
        let mut ids: Vec<String> = ROUTES.iter().map(openapi_operation_id).collect();
        ids.sort();
        assert!(ids.windows(2).all(|pair| pair[0] != pair[1]), "{ids:?}");
        assert!(ids.contains(&"get_rooms_room_messages".to_owned()), "{ids:?}");
    }
}
