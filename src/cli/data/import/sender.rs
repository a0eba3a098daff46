//! Sends import batches in the format that the cluster's version accepts, and warns about conflicting message ids.

use http::Method;
use moim_raft::level;

use super::deletion_check::DeletionCheck;
use crate::{
    admin::import_types::{BackfillCursor, ImportCounts, ImportRequest},
    cli::{
        CliError, admin_client::AdminClient, pluralize, print_error, print_progress,
        terminal::output::sanitize_for_terminal,
    },
};

/// How many ids of changed messages are listed in the warning.
const EXAMPLES_MAX: usize = 5;

/// True if the cluster's format level includes a feature, or is about to. The level rises shortly after the last node
/// is upgraded, and requests are retried until then.
pub async fn all_nodes_support(admin: &AdminClient, feature: level::Level) -> Result<bool, CliError> {
    let status = admin.cluster_status().await?;
    let supported_by_all = status.nodes.iter().map(|node| node.max_level).min().flatten();
    Ok(status.level.max(supported_by_all) >= Some(feature))
}

pub struct BatchSender<'a> {
    admin: &'a mut AdminClient,
    deletion_check: DeletionCheck,
    supports_ids: bool,
    has_dropped_ids: bool,
    changed: u64,
    changed_examples: Vec<String>,
    possible_duplicates: u64,
}

impl<'a> BatchSender<'a> {
    pub async fn new(admin: &'a mut AdminClient) -> Result<Self, CliError> {
        let supports_ids = all_nodes_support(admin, level::IMPORT_IDS).await?;
        Ok(Self {
            admin,
            deletion_check: DeletionCheck::default(),
            supports_ids,
            has_dropped_ids: false,
            changed: 0,
            changed_examples: Vec::new(),
            possible_duplicates: 0,
        })
    }

    pub async fn send(&mut self, mut batch: ImportRequest) -> Result<ImportCounts, CliError> {
        batch.explicit_ids = self.supports_ids;
        if self.supports_ids {
            batch.resume = Some(BackfillCursor::default());
        } else {
            self.drop_ids(&mut batch);
        }

        // While the cluster searches older imports for ids, it returns only a cursor to resend the batch with.
        loop {
            let body = serde_json::to_string(&batch).map_err(CliError::failed)?;
            let counts: ImportCounts = self.admin.send_idempotent(Method::POST, "/v1/import", body.into()).await?;
            if counts.resume.is_none() {
                let examples = counts.changed.iter().take(EXAMPLES_MAX - self.changed_examples.len());
                self.changed_examples.extend(examples.map(|id| sanitize_for_terminal(format!("{id:.64}"))));
                self.changed += counts.changed.len() as u64;
                self.possible_duplicates += counts.possible_duplicates.unwrap_or_default();
                self.deletion_check.after_batch(self.admin, &batch, counts.skipped).await;
                return Ok(counts);
            }
            let is_search_start = batch.resume.is_some_and(|cursor| cursor.room.is_none());
            if is_search_start {
                print_progress("reading the ids of messages imported by an older version");
            }
            batch.resume = counts.resume;
        }
    }

    pub fn warn_of_id_conflicts(&self) {
        if self.possible_duplicates > 0 {
            print_error(&format!(
                "warning: imported {} with the same time, user and text as messages imported earlier under another id; \
                 if the ids changed between files, these are duplicates, so undo the import and use stable ids",
                pluralize(self.possible_duplicates, "message"),
            ));
        }
        if self.changed > 0 {
            print_error(&format!(
                "warning: skipped {} whose time, user or text has changed since an earlier import (id {}{}); an import \
                 does not update messages",
                pluralize(self.changed, "message"),
                self.changed_examples.join(", "),
                if self.changed > EXAMPLES_MAX as u64 { ", and more" } else { "" },
            ));
        }
    }

    /// Removes the message ids, which older nodes reject.
    fn drop_ids(&mut self, batch: &mut ImportRequest) {
        for message in batch.rooms.iter_mut().flat_map(|room| &mut room.messages) {
            let had_id = message.id.take().is_some();
            if had_id && !self.has_dropped_ids {
                self.has_dropped_ids = true;
                print_error(
                    "warning: ids are not compared until all nodes are upgraded, so a message that has changed since an earlier \
                     import is imported again",
                );
            }
        }
    }
}
