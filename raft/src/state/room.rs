//! Rooms, and which sessions are subscribed to them.
//!
//! A membership belongs to a user, and applies to all of its sessions (`room_membership`). A single session can deviate
//! from that, by entering another room or silencing one. A conversation is a room that the state machine creates for
//! two users (`direct_messages`). `access_facts` collects what the access rule needs to know about all of these.
//! Operators can restrict a room further, with `mutes` and a `hidden_history`.

mod access_facts;
pub(super) mod conversation_activity_cache;
mod conversation_list;
pub(super) mod conversation_visibility;
pub(super) mod direct_messages;
mod entered_rooms;
pub(super) mod former_member_negative_cache;
pub(crate) mod hidden_history;
pub(super) mod member_events;
mod mutes;
mod rejoin_rights;
pub(super) mod room_data;
pub(super) mod room_membership;
pub(super) mod silenced_rooms;
