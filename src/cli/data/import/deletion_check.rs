//! Warns if a room is deleted between two batches of an import from another chat. The next batch recreates the room, so
//! the loss shows only in its size. This is not an error, because a moderator deleting one message looks the same.

use serde::Deserialize;

use crate::{
    admin::import_types::{ImportRequest, ImportRoom},
    cli::{CliError, admin_client::AdminClient, chat::listing::percent_encode, print_error},
};

/// Counts messages for the room currently being imported.
#[derive(Default)]
pub struct DeletionCheck {
    sent: u64,
    /// A lower bound, because a response does not say which room its skipped messages belong to.
    imported: u64,
}

impl DeletionCheck {
    /// Counts a batch, and checks each room that it completes. `skipped` is the count for the whole batch.
    pub async fn after_batch(&mut self, admin: &AdminClient, batch: &ImportRequest, skipped: u64) {
        for ImportRoom { ns, room, total, messages } in &batch.rooms {
            let spans_batches = self.sent > 0;
            self.sent += messages.len() as u64;
            self.imported += (messages.len() as u64).saturating_sub(skipped);
            let has_more_batches = total.is_some_and(|total| self.sent < total);
            if has_more_batches {
                continue;
            }

            let imported = self.imported;
            *self = Self::default();
            // Ignore errors, so that a restarting node does not fail the import.
            if spans_batches
                && let Ok(entries) = room_entries(admin, ns.as_deref().unwrap_or("/"), room).await
                && entries < imported
            {
                print_error(&format!(
                    "warning: room {room:?} contains only {entries} of {imported} imported messages; if it was deleted \
                     during its import, delete it again and repeat the import"
                ));
            }
        }
    }
}

/// Returns the number of entries in a room's history, or 0 if the room does not exist.
pub async fn room_entries(admin: &AdminClient, ns: &str, room: &str) -> Result<u64, CliError> {
    #[derive(Deserialize)]
    struct RoomDetails {
        entries: u64,
    }
    let path = format!("/v1/rooms/{}?ns={}&limit=1", percent_encode(room), percent_encode(ns));
    Ok(admin.get_json_if_found(&path).await?.map_or(0, |RoomDetails { entries }| entries))
}
