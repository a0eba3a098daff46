//! Code shared by the route handlers: extractors, responses, errors and route requirements.

pub mod caller;
pub mod canonical_names;
mod empty_values;
pub mod entity_tags;
pub mod forgotten_nodes;
pub mod handler_schemas;
pub mod long_running;
pub mod mutation_helpers;
pub mod request_response;
pub mod requirement;
pub mod size_limits;
pub mod streaming_body;
