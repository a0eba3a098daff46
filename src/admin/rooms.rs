//! Routes for rooms and conversations: their members, data, settings and messages.

pub mod direct_messages;
pub mod import;
mod import_backfill;
#[doc(hidden)]
pub mod import_types;
pub mod message_edit;
pub mod messages;
pub mod namespace_queries;
pub mod push_queries;
pub mod record_import;
#[doc(hidden)]
pub mod record_import_types;
pub mod room_data;
pub mod room_queries;
pub mod room_settings;
