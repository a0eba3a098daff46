//! The wire format of the chat. This layer parses and encodes, and holds no client state.
//!
//! | file | purpose |
//! | --- | --- |
//! | `payload`, `names` | reads the payload of a client's event; names of rooms and users in an operator's request |
//! | `server_events` | encodes the events and acks that clients get |
//! | `cluster_events` | encodes the events that backends get |
//! | `custom_fields` | writes a client's fields beside the server's |
//! | `refusal` | the refusals of an event |

pub mod cluster_events;
mod custom_fields;
pub(crate) mod names;
pub(crate) mod payload;
pub mod refusal;
pub mod server_events;
