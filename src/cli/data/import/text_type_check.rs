//! Finds out before an import whether the nodes accept a file's texts, if some of them are not strings.

use moim_raft::{level, state::RoomName};
use serde_json::json;

use super::{dry_run::check_text_on_node, record::Record, report_with_outcome, sender::all_nodes_support};
use crate::{
    cli::{CliError, admin_client::AdminClient},
    json::is_json_string,
};

#[derive(Default)]
pub struct TextTypeCheck {
    /// The room and line of the first text that is not a string.
    first: Option<(RoomName, u64)>,
}

impl TextTypeCheck {
    pub fn add(&mut self, record: &Record) {
        if self.first.is_none() && !is_json_string(&record.text) {
            self.first = Some((record.room.clone(), record.line));
        }
    }

    pub async fn run(self, admin: &mut AdminClient) -> Result<(), CliError> {
        let Some((room, line)) = self.first else { return Ok(()) };
        if !all_nodes_support(admin, level::IMPORT_DRY_RUNS).await? {
            return Ok(());
        }
        // Only the type matters, so send filler.
        check_text_on_node(admin, &room, line, json!({})).await.map_err(|error| {
            let outcome = if error.to_string().contains("text-type") {
                "nothing was imported; put quotes around such texts, or select a string with --map text=text.NAME"
            } else {
                "nothing was imported"
            };
            report_with_outcome(error, outcome)
        })
    }
}
