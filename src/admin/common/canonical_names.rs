//! Parsing of the names of users and rooms in a request, into the form in which the chat stores them.

use moim_raft::command::{Namespace, Room, User};

use super::request_response::AdminFailure;
use crate::{node::Node, socketio::invalid_name_message};

/// The user that an operator means with this name.
pub fn parse_canonical_user(node: &Node, name: &str) -> Result<User, AdminFailure> {
    Ok(node.chat.canonical_user(parse_user(name)?))
}

/// The user that an operator means with this name in one namespace.
pub fn parse_canonical_user_in(node: &Node, ns: &Namespace, name: &str) -> Result<User, AdminFailure> {
    Ok(node.chat.canonical_user_in(ns, parse_user(name)?))
}

fn parse_user(name: &str) -> Result<User, AdminFailure> {
    User::new(name).ok_or_else(|| AdminFailure::bad_request(invalid_name_message("a user's name", name)))
}

/// The room that an operator means with this name.
pub fn parse_canonical_room(node: &Node, ns: &Namespace, name: &str) -> Result<Room, AdminFailure> {
    let room = Room::new(name).ok_or_else(|| AdminFailure::bad_request(invalid_name_message("a room's name", name)))?;
    Ok(node.chat.canonical_room(ns, room))
}
