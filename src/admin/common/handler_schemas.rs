//! Pairs each route's handler with the schemas of its request and response types. The OpenAPI document
//! (`api_description::openapi`) is generated from these, so it always agrees with the code.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{DefaultBodyLimit, State},
    handler::Handler,
    response::{IntoResponse, Response},
    routing::{self, MethodRouter},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;

use super::{
    long_running::LongRunning,
    mutation_helpers::{BodyWithExample, JsonBody, MutationResponse},
    request_response::{AdminFailure, AdminReadRequest, AdminReadResponse, PathNameExtractor, QueryParams},
};
use crate::node::Node;

pub struct HandlerWithSchemas {
    pub router: MethodRouter<Arc<Node>>,
    /// Describes the request's body, if the handler takes one.
    pub body: fn(&mut SchemaGenerator) -> Option<ContentSpec>,
    /// Describes the successful response.
    pub response: fn(&mut SchemaGenerator) -> ContentSpec,
}

/// Describes a request or response body.
pub struct ContentSpec {
    pub media_type: &'static str,
    /// `None` for text, which has no structure.
    pub schema: Option<Schema>,
    /// A valid JSON example. Set only for requests, because example responses come from the manual.
    pub example: Option<&'static str>,
}

impl ContentSpec {
    fn text(media_type: &'static str) -> Self {
        Self { media_type, schema: None, example: None }
    }

    fn json<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Self {
        Self { media_type: "application/json", schema: Some(schemas.subschema_for::<T>()), example: None }
    }
}

impl HandlerWithSchemas {
    fn new<H: HandlerSchemas<A>, A>(router: MethodRouter<Arc<Node>>) -> Self {
        Self { router, body: H::body, response: H::response }
    }

    pub fn with_body_limit(self, bytes: usize) -> Self {
        Self { router: self.router.layer(DefaultBodyLimit::max(bytes)), ..self }
    }
}

/// `M` and `A` are inferred: axum's marker for the handler's signature, and the tuple of its arguments.
pub fn get_route_with_schemas<H: Handler<M, Arc<Node>> + HandlerSchemas<A>, M: 'static, A>(
    handler: H,
) -> HandlerWithSchemas {
    HandlerWithSchemas::new::<H, A>(routing::get(handler))
}

pub fn post_route_with_schemas<H: Handler<M, Arc<Node>> + HandlerSchemas<A>, M: 'static, A>(
    handler: H,
) -> HandlerWithSchemas {
    HandlerWithSchemas::new::<H, A>(routing::post(handler))
}

pub fn delete_route_with_schemas<H: Handler<M, Arc<Node>> + HandlerSchemas<A>, M: 'static, A>(
    handler: H,
) -> HandlerWithSchemas {
    HandlerWithSchemas::new::<H, A>(routing::delete(handler))
}

/// Request and response types of a handler with the arguments `A`. It is implemented for async functions, by arity.
pub trait HandlerSchemas<A> {
    fn body(schemas: &mut SchemaGenerator) -> Option<ContentSpec>;
    fn response(schemas: &mut SchemaGenerator) -> ContentSpec;
}

macro_rules! impl_handler_schemas {
    ($($argument:ident),*) => {
        impl<F, Fut, $($argument),*> HandlerSchemas<($($argument,)*)> for F
        where
            F: Fn($($argument),*) -> Fut,
            Fut: Future<Output: HandlerResponse>,
            $($argument: HandlerArgument,)*
        {
            fn body(_schemas: &mut SchemaGenerator) -> Option<ContentSpec> {
                let bodies: Vec<Option<ContentSpec>> = vec![$($argument::body(_schemas)),*];
                bodies.into_iter().flatten().next()
            }

            fn response(schemas: &mut SchemaGenerator) -> ContentSpec {
                Fut::Output::content(schemas)
            }
        }
    };
}

impl_handler_schemas!();
impl_handler_schemas!(A1);
impl_handler_schemas!(A1, A2);
impl_handler_schemas!(A1, A2, A3);
impl_handler_schemas!(A1, A2, A3, A4);
impl_handler_schemas!(A1, A2, A3, A4, A5);

pub trait HandlerArgument {
    /// Describes the request body, if this argument is extracted from it.
    fn body(_: &mut SchemaGenerator) -> Option<ContentSpec> {
        None
    }
}

impl HandlerArgument for State<Arc<Node>> {}
impl HandlerArgument for AdminReadRequest {}
impl HandlerArgument for QueryParams {}
impl HandlerArgument for LongRunning {}
impl<T> HandlerArgument for PathNameExtractor<T> {}
impl<T> HandlerArgument for Extension<T> {}
impl HandlerArgument for http::HeaderMap {}
impl HandlerArgument for axum::extract::Request {}

impl<T: BodyWithExample> HandlerArgument for JsonBody<T> {
    fn body(schemas: &mut SchemaGenerator) -> Option<ContentSpec> {
        Some(ContentSpec { example: Some(T::EXAMPLE), ..ContentSpec::json::<T>(schemas) })
    }
}

pub trait HandlerResponse {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec;
}

impl<T: HandlerResponse> HandlerResponse for Result<T, AdminFailure> {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        T::content(schemas)
    }
}

impl<T: JsonSchema> HandlerResponse for AdminReadResponse<T> {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec::json::<Self>(schemas)
    }
}

impl<T: JsonSchema> HandlerResponse for MutationResponse<T> {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec::json::<Self>(schemas)
    }
}

impl<T: JsonSchema + Serialize> HandlerResponse for Json<T> {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec::json::<T>(schemas)
    }
}

impl HandlerResponse for Response {
    fn content(_: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec::text("text/plain")
    }
}

/// An HTML page, with its headers already set.
pub struct HtmlResponse(pub Response);

impl IntoResponse for HtmlResponse {
    fn into_response(self) -> Response {
        self.0
    }
}

impl HandlerResponse for HtmlResponse {
    fn content(_: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec::text("text/html")
    }
}

pub struct SseResponse(pub Response);

impl IntoResponse for SseResponse {
    fn into_response(self) -> Response {
        self.0
    }
}

impl HandlerResponse for SseResponse {
    fn content(_: &mut SchemaGenerator) -> ContentSpec {
        ContentSpec::text("text/event-stream")
    }
}
