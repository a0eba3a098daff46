//! Routes for users and their sessions, and for deleting a whole user or room.

pub mod mutes;
pub mod profiles;
pub mod room_and_user_deletion;
pub mod session_queries;
pub mod socket_disconnect;
pub mod user_actions;
pub mod user_queries;
