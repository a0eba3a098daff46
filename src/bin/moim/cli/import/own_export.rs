//! Imports a file that `moim export` has written.
//!
//! ```text
//! objects ─▶ checked_export (survey, room_index, spool) ─▶ check of the cluster ─▶ POST /v1/import/records
//! ```
//!
//! The whole file is read before the first request. So a bad line, a missing end, a setting that is too low or a room that
//! exists changes nothing.

mod checked_export;
mod room_index;
mod spool;
mod survey;

use std::{collections::BTreeSet, io};

use clap::Args;
use http::Method;
use moim::admin::{
    export_format::ExportCounts,
    record_import_types::{ExistingRoom, ImportNeeds, RecordImportRequest, RecordImportResult},
};
use moim_raft::level;
use serde::de::IgnoredAny;

pub use self::checked_export::CheckedExport;
use self::spool::Batch;
use super::{report_incomplete_import, sender::all_nodes_support};
use crate::cli::{
    CliError, admin_client::AdminClient, export::describe_counts, file_argument::temporary_file_name,
    listing::percent_encode, pluralize, print_error, print_wrapped, progress::Progress,
};

#[derive(Args, Clone, Copy, Default, PartialEq)]
pub struct ExportOptions {
    /// Take an export of moim with messages that are older than history.ttl; the nodes then delete those
    #[arg(long)]
    allow_expired: bool,
    /// Leave out the rooms of an export of moim that the cluster has with another history
    #[arg(long)]
    skip_existing: bool,
    /// Delete each room of an export of moim that the cluster has, and import it anew
    #[arg(long, conflicts_with = "skip_existing")]
    replace: bool,
}

pub struct ExportImporter<'a> {
    pub admin: &'a mut AdminClient,
    pub export: CheckedExport,
    pub options: ExportOptions,
}

impl ExportImporter<'_> {
    pub async fn run(mut self, is_dry_run: bool) -> Result<(), CliError> {
        self.check_cluster().await.map_err(|error| {
            let code = error.print_and_get_exit_code();
            print_error("nothing was imported");
            CliError::Reported(code)
        })?;
        if is_dry_run {
            let contents = describe_counts(self.export.survey.counts);
            print_wrapped(&format!(
                "The export has {contents}. It fits the cluster's settings. Nothing was imported.\n"
            ));
            return Ok(());
        }
        let imported = self.send().await.map_err(report_incomplete_import)?;
        print_wrapped(&summary(self.export.survey.counts, imported));
        Ok(())
    }

    /// Refuses a cluster that would not take or keep all records.
    async fn check_cluster(&mut self) -> Result<(), CliError> {
        let ExportOptions { allow_expired, skip_existing, replace } = self.options;
        let is_of_user = self.export.header.selection.user.is_some();
        if replace && is_of_user {
            let why = "the export of one user would replace the messages of all others; leave --replace out";
            return Err(CliError::Unsafe(why.to_owned()));
        }
        if !all_nodes_support(self.admin, level::RECORD_IMPORTS).await? {
            return Err(CliError::Unsafe("some nodes are too old to import an export; upgrade all of them".to_owned()));
        }
        let needs = ImportNeeds {
            oldest: self.export.survey.needs.oldest.filter(|_| !allow_expired),
            rooms_per_user: self.export.rooms.rooms_per_user,
            ..self.export.survey.needs
        };
        let mut existing = BTreeSet::new();
        for batch in self.export.outline.take_batches().map_err(spool_error)? {
            existing.extend(self.post(batch.map_err(spool_error)?, Some(needs)).await?.existing);
        }
        let finding = if replace { "exists here" } else { "has another history here" };
        existing.iter().for_each(|room| print_error(&format!("{} {finding}", describe_room(room))));
        match pluralize(existing.len() as u64, "room") {
            _ if existing.is_empty() => {}
            rooms if skip_existing => print_error(&format!("--skip-existing leaves {rooms} out")),
            rooms if replace => print_error(&format!("--replace deletes {rooms}")),
            rooms => {
                let or_replace =
                    if is_of_user { "" } else { ", or --replace to delete them and import those of the export" };
                return Err(CliError::Unsafe(format!(
                    "the cluster has {rooms} of the export already, and two histories are not merged. Add --skip-existing to \
                     keep the cluster's rooms{or_replace}"
                )));
            }
        }
        Ok(())
    }

    /// Deletes the rooms that begin in a batch. This happens just before the batch, so that each room is missing only briefly.
    async fn delete_rooms_of(&mut self, batch: &Batch) -> Result<Vec<ExistingRoom>, CliError> {
        let new_lines = batch.records.iter().skip(usize::from(batch.resumes));
        let records = new_lines.filter(|record| self.export.rooms.digest_at(record.line).is_some()).cloned().collect();
        let rooms = self.post(Batch { records, ..Batch::default() }, Some(ImportNeeds::default())).await?.existing;
        for ExistingRoom { ns, room, .. } in &rooms {
            let path = format!("/v1/rooms/{}?ns={}", percent_encode(room.as_str()), percent_encode(ns.as_str()));
            self.admin.delete_in_steps::<IgnoredAny>(&path).await?;
        }
        Ok(rooms)
    }

    async fn send(&mut self) -> Result<ExportCounts, CliError> {
        let (mut imported, mut progress) = (ExportCounts::default(), Progress::immediate());
        for batch in self.export.lines.take_batches().map_err(spool_error)? {
            let batch = batch.map_err(spool_error)?;
            let (done, total) = (batch.records_so_far, self.export.survey.records);
            let deleted = if self.options.replace { self.delete_rooms_of(&batch).await? } else { Vec::new() };
            let result = self.post(batch, None).await.inspect_err(|_| {
                for room in &deleted {
                    print_error(&format!("{} was deleted, and may not be imported yet", describe_room(room)));
                }
            })?;
            imported += result.imported;
            progress.show(|| format!("{done} of {total} records ({}%)", done * 100 / total));
        }
        Ok(imported)
    }

    async fn post(&mut self, mut batch: Batch, check: Option<ImportNeeds>) -> Result<RecordImportResult, CliError> {
        for record in &mut batch.records {
            record.digest = self.export.rooms.digest_at(record.line);
        }
        let request = RecordImportRequest {
            header: self.export.header_json.clone(),
            records: batch.records,
            // A room that has only expired messages so far may end between two batches.
            resumes: batch.resumes && !self.options.allow_expired,
            continues: batch.continues,
            skip_existing: self.options.skip_existing,
            all_existing: self.options.replace,
            check,
        };
        let body = serde_json::to_vec(&request).map_err(CliError::failed)?;
        self.admin.send_idempotent(Method::POST, "/v1/import/records", body.into()).await
    }
}

fn describe_room(ExistingRoom { ns, room, users }: &ExistingRoom) -> String {
    let subject = match &users[..] {
        [one, other] => format!("the conversation {room} of {:?} and {:?}", one.as_str(), other.as_str()),
        _ => format!("the room {:?}", room.as_str()),
    };
    format!("{subject} in {:?}", ns.as_str())
}

fn summary(all: ExportCounts, imported: ExportCounts) -> String {
    let skipped = all.with_nouns().into_iter().zip(imported.with_nouns());
    let skipped: Vec<String> = skipped
        .filter(|((all, _), (new, _))| all > new)
        .map(|((all, noun), (new, _))| pluralize(all - new, noun))
        .collect();
    let mut text = format!("Imported {}.\n", describe_counts(imported));
    if !skipped.is_empty() {
        text += &format!("Skipped {}.\n", skipped.join(", "));
    }
    text
}

fn spool_error(error: io::Error) -> CliError {
    CliError::failed(format!("cannot keep the export in {}: {error}; name another folder there", temporary_file_name()))
}
