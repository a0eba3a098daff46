//! Parses the user and room names in a request, and converts them to the canonical form that the chat stores.

use moim_raft::command::{Namespace, Room, User};

use super::request_response::AdminFailure;
use crate::{node::Node, socketio::invalid_name_message};

pub fn parse_canonical_user(node: &Node, name: &str) -> Result<User, AdminFailure> {
    Ok(node.chat.canonical_user(parse_user(name)?))
}

/// Like [`parse_canonical_user`], but for one namespace.
pub fn parse_canonical_user_in(node: &Node, ns: &Namespace, name: &str) -> Result<User, AdminFailure> {
    Ok(node.chat.canonical_user_in(ns, parse_user(name)?))
}

fn parse_user(name: &str) -> Result<User, AdminFailure> {
    User::new(name).ok_or_else(|| AdminFailure::bad_request(invalid_name_message("a user's name", name)))
}

pub fn parse_canonical_room(node: &Node, ns: &Namespace, name: &str) -> Result<Room, AdminFailure> {
    let room = Room::new(name).ok_or_else(|| AdminFailure::bad_request(invalid_name_message("a room's name", name)))?;
    Ok(node.chat.canonical_room(ns, room))
}
