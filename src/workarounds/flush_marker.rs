//! An event that marks the end of socketioxide's queue for one socket. It is removed before it reaches the client. At
//! that point, everything before it has been written.

use serde_json::json;

use super::outbound::Substitution;
use crate::packet::head::Prefix;

/// Name of the event. It has no arguments.
pub const EVENT: &str = "moim:last";

/// The substitution that removes the event. It is pending until socketioxide has written the event.
pub fn remove(ns: &str) -> Substitution {
    Substitution::Exact { from: format!("42{}{}", Prefix(ns), json!([EVENT])).into_bytes(), to: Vec::new() }
}
