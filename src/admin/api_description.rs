//! Route declarations, and the OpenAPI document generated from them.

pub mod openapi;
mod openapi_parameters;
mod released_names;
pub mod route;
