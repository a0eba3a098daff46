//! Users: what is stored about a person across its sessions and rooms.
//!
//! Other members see a user's presence and profile. Blocks and bans restrict a user. `user_events` logs the changes
//! that the user's sessions must learn of, and `user_index` finds the namespaces where a user has rows.

mod blocks;
mod canonical_names;
pub(super) mod moderation;
pub(super) mod online_counts;
mod presence;
mod presence_changes;
pub(crate) mod profile;
mod push_queries;
pub(super) mod user_events;
pub(crate) mod user_index;
