//! Typed handlers: the handler of each route, with the types of its request and response. The OpenAPI document
//! ([`super::openapi`]) is generated from these types, so it always agrees with the code.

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
    answer::{AdminFailure, Answer, NameInPath, Params, ReadRequest},
    change::{Body, Done, RequestBody},
};
use crate::node::Node;

/// A handler and the schemas of its types.
pub struct Typed {
    pub router: MethodRouter<Arc<Node>>,
    /// Describes the request's body, if the handler takes one.
    pub body: fn(&mut SchemaGenerator) -> Option<Content>,
    /// Describes the successful response.
    pub answer: fn(&mut SchemaGenerator) -> Content,
}

/// Description of the body of a request or response.
pub struct Content {
    pub media: &'static str,
    /// `None` for text, which has no structure.
    pub schema: Option<Schema>,
    /// A valid example, as JSON. Only requests have one here: example responses come from the manual.
    pub example: Option<&'static str>,
}

impl Content {
    fn text(media: &'static str) -> Self {
        Self { media, schema: None, example: None }
    }

    fn json<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Self {
        Self { media: "application/json", schema: Some(schemas.subschema_for::<T>()), example: None }
    }
}

impl Typed {
    fn new<H: Types<A>, A>(router: MethodRouter<Arc<Node>>) -> Self {
        Self { router, body: H::body, answer: H::answer }
    }

    /// Sets the largest size of a request's body.
    pub fn at_most(self, bytes: usize) -> Self {
        Self { router: self.router.layer(DefaultBodyLimit::max(bytes)), ..self }
    }
}

pub fn get<H: Handler<M, Arc<Node>> + Types<A>, M: 'static, A>(handler: H) -> Typed {
    Typed::new::<H, A>(routing::get(handler))
}

pub fn post<H: Handler<M, Arc<Node>> + Types<A>, M: 'static, A>(handler: H) -> Typed {
    Typed::new::<H, A>(routing::post(handler))
}

pub fn delete<H: Handler<M, Arc<Node>> + Types<A>, M: 'static, A>(handler: H) -> Typed {
    Typed::new::<H, A>(routing::delete(handler))
}

/// Request and response types of a handler with the arguments `A`.
pub trait Types<A> {
    fn body(schemas: &mut SchemaGenerator) -> Option<Content>;
    fn answer(schemas: &mut SchemaGenerator) -> Content;
}

macro_rules! types {
    ($($argument:ident),*) => {
        impl<F, Fut, $($argument),*> Types<($($argument,)*)> for F
        where
            F: Fn($($argument),*) -> Fut,
            Fut: Future<Output: Gives>,
            $($argument: Takes,)*
        {
            fn body(_schemas: &mut SchemaGenerator) -> Option<Content> {
                let bodies: Vec<Option<Content>> = vec![$($argument::body(_schemas)),*];
                bodies.into_iter().flatten().next()
            }

            fn answer(schemas: &mut SchemaGenerator) -> Content {
                Fut::Output::content(schemas)
            }
        }
    };
}

types!();
types!(A1);
types!(A1, A2);
types!(A1, A2, A3);
types!(A1, A2, A3, A4);

/// Argument of a handler.
pub trait Takes {
    /// Content of the request's body, if this argument is read from it.
    fn body(_: &mut SchemaGenerator) -> Option<Content> {
        None
    }
}

impl Takes for State<Arc<Node>> {}
impl Takes for ReadRequest {}
impl Takes for Params {}
impl<T> Takes for NameInPath<T> {}
impl<T> Takes for Extension<T> {}
impl Takes for http::HeaderMap {}

impl<T: RequestBody> Takes for Body<T> {
    fn body(schemas: &mut SchemaGenerator) -> Option<Content> {
        Some(Content { example: Some(T::EXAMPLE), ..Content::json::<T>(schemas) })
    }
}

/// Return type of a handler.
pub trait Gives {
    fn content(schemas: &mut SchemaGenerator) -> Content;
}

impl<T: Gives> Gives for Result<T, AdminFailure> {
    fn content(schemas: &mut SchemaGenerator) -> Content {
        T::content(schemas)
    }
}

impl<T: JsonSchema> Gives for Answer<T> {
    fn content(schemas: &mut SchemaGenerator) -> Content {
        Content::json::<Self>(schemas)
    }
}

impl<T: JsonSchema> Gives for Done<T> {
    fn content(schemas: &mut SchemaGenerator) -> Content {
        Content::json::<Self>(schemas)
    }
}

impl<T: JsonSchema + Serialize> Gives for Json<T> {
    fn content(schemas: &mut SchemaGenerator) -> Content {
        Content::json::<T>(schemas)
    }
}

/// A response that a handler builds by itself is text.
impl Gives for Response {
    fn content(_: &mut SchemaGenerator) -> Content {
        Content::text("text/plain")
    }
}

impl Gives for &'static str {
    fn content(_: &mut SchemaGenerator) -> Content {
        Content::text("text/plain")
    }
}

/// A page that a handler has built with all its headers.
pub struct BuiltPage(pub Response);

impl IntoResponse for BuiltPage {
    fn into_response(self) -> Response {
        self.0
    }
}

impl Gives for BuiltPage {
    fn content(_: &mut SchemaGenerator) -> Content {
        Content::text("text/html")
    }
}

/// A response with server-sent events.
pub struct EventStream(pub Response);

impl IntoResponse for EventStream {
    fn into_response(self) -> Response {
        self.0
    }
}

impl Gives for EventStream {
    fn content(_: &mut SchemaGenerator) -> Content {
        Content::text("text/event-stream")
    }
}
