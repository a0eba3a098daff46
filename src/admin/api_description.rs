//! The declaration of a route, and the OpenAPI document that is generated from these declarations.

pub mod openapi;
mod openapi_parameters;
mod released_names;
pub mod route;
