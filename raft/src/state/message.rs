//! Messages: a room's history, and every change to it.
//!
//! A message is published or imported, and retries are deduplicated. Edits, reactions and read marks refer to it by its
//! position. It stays until it is deleted, or trimmed by age or size. `operator_deletions` also deletes whole rooms and
//! users, with their messages.

pub(super) mod deduplication;
mod history_sweep;
mod history_trim;
pub(super) mod import;
mod import_identity;
pub(super) mod import_keys;
pub(super) mod message_changes;
pub(super) mod message_changes_since;
mod message_publishing;
pub(super) mod newest_message_cache;
pub(super) mod oldest_entry_cache;
pub(super) mod operator_deletions;
pub(super) mod page_size;
pub(super) mod reactions;
pub(super) mod read_marks;
mod rewritten_messages;
mod room_summary;
pub(super) mod trimmed_messages;
