//! The chat's wire format. This layer only parses and encodes, and holds no client state.
//!
//! | file | purpose |
//! | --- | --- |
//! | `payload`, `names` | parses a client's payload, and the room and user names in an operator's request |
//! | `message_rules` | checks a message's text and custom fields |
//! | `server_events` | encodes events and acks for clients |
//! | `cluster_events` | encodes events for backends |
//! | `custom_fields` | merges a client's fields with the server's |
//! | `refusal` | the error codes and messages for refused events |

pub mod cluster_events;
mod custom_fields;
pub(crate) mod message_rules;
pub(crate) mod names;
pub(crate) mod payload;
pub mod refusal;
pub mod server_events;
