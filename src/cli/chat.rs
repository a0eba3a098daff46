//! Commands for rooms, sockets, users and the webhook.

pub mod listing;
pub mod room;
pub mod socket;
pub mod user;
pub mod webhook;
