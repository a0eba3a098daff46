//! The names in the chat's protocol: the events that clients send, and the reserved event names.
//!
//! This layer sits below `config` and `auth`, which validate settings and rights against it.

mod client_events;
pub(crate) mod reserved_names;

pub use self::client_events::{Ability, EventKind};
