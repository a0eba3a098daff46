//! The names in the chat's protocol: the events that clients send, and the names that nobody else may use.
//!
//! They stand below `config` and `auth`, which check settings and rights against them.

mod client_events;
pub(crate) mod reserved_names;

pub use self::client_events::{Ability, EventKind};
