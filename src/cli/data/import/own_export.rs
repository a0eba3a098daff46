//! Imports a file written by `moim export`.
//!
//! ```text
//! objects ─▶ checked_export (survey, room_index, spool) ─▶ check of the cluster ─▶ POST /v1/import/records
//! ```
//!
//! The whole file is read before anything is imported, so a bad line, a truncated file, a limit that is too low or a
//! conflicting room leaves the cluster unchanged. `spool` explains how rooms are split into batches.

mod checked_export;
mod restrictions;
mod room_index;
mod spool;
mod survey;

use std::{collections::BTreeSet, io};

use clap::Args;
use http::Method;
use moim_raft::{command::Stamp, level};
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

pub use self::checked_export::CheckedExport;
use self::spool::Batch;
use super::{report_incomplete_import, report_with_outcome, sender::all_nodes_support};
use crate::{
    admin::{
        export_format::{ExportCounts, read_header},
        record_import_types::{
            ExistingRoom, ImportNeeds, ROOM_DELETED_MESSAGE, RecordImportRequest, RecordImportResponse,
        },
    },
    cli::{
        CliError,
        admin_client::AdminClient,
        chat::listing::percent_encode,
        data::{export::describe_counts, file_argument::temporary_file_name},
        pluralize, print_error, print_wrapped,
        terminal::progress::Progress,
    },
};

const RECORDS_PATH: &str = "/v1/import/records";

#[derive(Args, Clone, Copy, Default, PartialEq)]
pub struct ExportOptions {
    /// Accept a moim export with messages older than history.ttl, which then expire
    #[arg(long)]
    allow_expired: bool,
    /// Skip the rooms in a moim export that already exist with a different history
    #[arg(long)]
    skip_existing: bool,
    /// Delete and reimport every room in a moim export that already exists
    #[arg(long, conflicts_with = "skip_existing")]
    replace: bool,
}

/// True if the export came from this cluster, or the cluster was restored from the exported state or a later one. Its
/// bans and blocks may then be outdated. A bad header or outdated nodes give `false` here, and are reported later.
pub async fn is_earlier_state_of_cluster(admin: &mut AdminClient, header_json: &str) -> Result<bool, CliError> {
    let Ok(header) = read_header(header_json) else { return Ok(false) };
    if admin.cluster_status().await?.cluster == Some(header.cluster) {
        return Ok(true);
    }
    if !all_nodes_support(admin, level::RECORD_IMPORTS).await? {
        return Ok(false);
    }
    let request = RecordImportRequest {
        header: RawValue::from_string(header_json.to_owned()).map_err(CliError::failed)?,
        records: Vec::new(),
        resumes: false,
        continues: false,
        skip_existing: false,
        all_existing: false,
        check: Some(ImportNeeds::default()),
    };
    Ok(post_records(admin, &request).await?.predates_restore)
}

async fn post_records(
    admin: &mut AdminClient,
    request: &RecordImportRequest,
) -> Result<RecordImportResponse, CliError> {
    let body = serde_json::to_vec(request).map_err(CliError::failed)?;
    admin.send_idempotent(Method::POST, RECORDS_PATH, body.into()).await
}

enum Action {
    Import,
    /// Change nothing, but list the rooms that exist, and fail if the cluster's limits do not meet these needs.
    Check(ImportNeeds),
}

pub struct ExportImporter<'a> {
    pub admin: &'a mut AdminClient,
    pub export: CheckedExport,
    pub options: ExportOptions,
}

impl ExportImporter<'_> {
    pub async fn run(mut self, is_dry_run: bool) -> Result<(), CliError> {
        self.check_cluster().await.map_err(|error| report_with_outcome(error, "nothing was imported"))?;
        if is_dry_run {
            let contents = describe_counts(self.export.survey.counts);
            print_wrapped(&format!(
                "The export contains {contents}. It fits the cluster's settings. Nothing was imported.\n"
            ));
            return Ok(());
        }
        let imported = self.import_all_batches().await.map_err(report_incomplete_import)?;
        print_wrapped(&summary(self.export.survey.counts, imported));
        Ok(())
    }

    /// Fails if the cluster would not accept or keep all records.
    async fn check_cluster(&mut self) -> Result<(), CliError> {
        let ExportOptions { allow_expired, replace, .. } = self.options;
        let is_single_user = self.export.header.selection.user.is_some();
        if replace && is_single_user {
            let why = "a single user's export would replace everyone else's messages; leave --replace out";
            return Err(CliError::Unsafe(why.to_owned()));
        }
        if !all_nodes_support(self.admin, level::RECORD_IMPORTS).await? {
            return Err(CliError::Unsafe("some nodes are too old to import an export; upgrade all of them".to_owned()));
        }

        let needs = ImportNeeds {
            oldest: if allow_expired { None } else { self.export.survey.needs.oldest },
            rooms_per_user: self.export.rooms.rooms_per_user,
            ..self.export.survey.needs
        };
        let mut existing = BTreeSet::new();
        let mut incomplete = BTreeSet::new();
        // The outline is the few lines that the cluster checks in advance, such as each room's `Room` line.
        for batch in self.export.outline.take_batches().map_err(spool_error)? {
            let response = self.post(&batch.map_err(spool_error)?, Action::Check(needs)).await?;
            existing.extend(response.result.existing);
            incomplete.extend(response.incomplete);
        }

        self.report_existing_rooms(&existing, &incomplete, is_single_user)
    }

    /// Lists the rooms that the cluster already has. Fails unless an option says what to do with them.
    fn report_existing_rooms(
        &self,
        existing: &BTreeSet<ExistingRoom>,
        incomplete: &BTreeSet<ExistingRoom>,
        is_single_user: bool,
    ) -> Result<(), CliError> {
        let ExportOptions { skip_existing, replace, .. } = self.options;
        for room in existing {
            let name = describe_room(room);
            print_error(&if replace {
                format!("{name} already exists")
            } else if incomplete.contains(room) {
                format!(
                    "warning: {name} is incomplete because an earlier import was interrupted; import that file again, or use --replace"
                )
            } else {
                format!("{name} has another history here")
            });
        }
        if existing.is_empty() {
            return Ok(());
        }

        let rooms = pluralize(existing.len() as u64, "room");
        if skip_existing {
            print_error(&format!("--skip-existing leaves {rooms} out"));
        } else if replace {
            print_error(&format!("--replace deletes {rooms}"));
        } else {
            let or_replace =
                if is_single_user { "" } else { ", or --replace to delete them and import the exported ones" };
            return Err(CliError::Unsafe(format!(
                "the cluster already has {rooms} from the export, and histories cannot be merged. Add --skip-existing to \
                 keep the cluster's rooms{or_replace}"
            )));
        }
        Ok(())
    }

    /// Deletes the cluster's copy of each room that begins in this batch. Doing that just before the batch keeps each
    /// room's absence short. The rooms are added to `deleted`, so that the caller can report them after a failure.
    async fn delete_rooms_of(&mut self, batch: &Batch, deleted: &mut Vec<ExistingRoom>) -> Result<(), CliError> {
        // A batch that resumes a room starts with a copy of its `Room` line. That room must not be deleted again.
        let new_lines = batch.records.iter().skip(if batch.resumes { 1 } else { 0 });
        let is_room_line = |line: u64| self.export.rooms.digest_at(line).is_some();
        let records: Vec<_> = new_lines.filter(|record| is_room_line(record.line)).cloned().collect();
        if records.is_empty() {
            return Ok(());
        }
        let room_lines = Batch { records, ..Batch::default() };
        let response = self.post(&room_lines, Action::Check(ImportNeeds::default())).await?;
        for existing in response.result.existing {
            let ExistingRoom { ns, room, .. } = &existing;
            let path = format!("/v1/rooms/{}?ns={}", percent_encode(room.as_str()), percent_encode(ns.as_str()));
            self.admin.delete_in_steps::<IgnoredAny>(&path).await?;
            deleted.push(existing);
        }
        Ok(())
    }

    async fn import_all_batches(&mut self) -> Result<ExportCounts, CliError> {
        let mut imported = ExportCounts::default();
        let mut progress = Progress::immediate();
        let total = self.export.lines.record_count();
        let mut newest_sent = None;
        for batch in self.export.lines.take_batches().map_err(spool_error)? {
            let batch = batch.map_err(spool_error)?;
            let Batch { records_so_far: done, newest_entry, .. } = batch;
            let mut deleted = Vec::new();
            let replace_and_import = async {
                if self.options.replace {
                    self.delete_rooms_of(&batch, &mut deleted).await?;
                }
                self.import_batch(batch, newest_sent).await
            };
            let result = replace_and_import.await;
            if result.is_err() {
                for room in &deleted {
                    print_error(&format!("{} was deleted and may not have been imported yet", describe_room(room)));
                }
            }
            imported += result?;
            newest_sent = newest_entry;
            progress.show(|| format!("{done} of {total} records ({}%)", done * 100 / total));
        }
        Ok(imported)
    }

    /// A room that spans batches may disappear between two of them, and the cluster then refuses to resume it. If even
    /// `newest_sent` (the previous batch's [`Batch::newest_entry`]) has expired, nothing was lost, so with
    /// `--allow-expired` the room is created again. Otherwise the import fails.
    async fn import_batch(&mut self, batch: Batch, newest_sent: Option<Stamp>) -> Result<ExportCounts, CliError> {
        let error = match self.post(&batch, Action::Import).await {
            Ok(response) => return Ok(response.result.imported),
            Err(error) => error,
        };
        let is_room_gone = error.to_string().contains(ROOM_DELETED_MESSAGE);
        let can_continue = is_room_gone && self.options.allow_expired && self.has_expired(newest_sent).await?;
        if !can_continue {
            return Err(error);
        }
        print_error(&format!("warning: {error}; continuing, because all of its messages so far had expired"));
        let recreating = Batch { resumes: false, ..batch };
        let imported = self.post(&recreating, Action::Import).await?.result.imported;
        // The room was counted when it was first created.
        Ok(ExportCounts { rooms: imported.rooms.saturating_sub(1), ..imported })
    }

    /// Asks whether the cluster could keep a message from `at`. A refusal means that `history.ttl` has passed.
    async fn has_expired(&mut self, at: Option<Stamp>) -> Result<bool, CliError> {
        let needs = ImportNeeds { oldest: at, ..ImportNeeds::default() };
        match self.post(&Batch::default(), Action::Check(needs)).await {
            Err(CliError::Unsafe(_)) => Ok(true),
            result => result.map(|_| false),
        }
    }

    async fn post(&mut self, batch: &Batch, action: Action) -> Result<RecordImportResponse, CliError> {
        let mut records = batch.records.clone();
        for record in &mut records {
            record.digest = self.export.rooms.digest_at(record.line);
        }
        let request = RecordImportRequest {
            header: self.export.header_json.clone(),
            records,
            resumes: batch.resumes,
            continues: batch.continues,
            skip_existing: self.options.skip_existing,
            all_existing: self.options.replace,
            check: match action {
                Action::Import => None,
                Action::Check(needs) => Some(needs),
            },
        };
        post_records(self.admin, &request).await
    }
}

fn describe_room(ExistingRoom { ns, room, users }: &ExistingRoom) -> String {
    let subject = match &users[..] {
        [one, other] => format!("the conversation {room} between {:?} and {:?}", one.as_str(), other.as_str()),
        _ => format!("the room {:?}", room.as_str()),
    };
    format!("{subject} in {:?}", ns.as_str())
}

fn summary(all: ExportCounts, imported: ExportCounts) -> String {
    let mut skipped = Vec::new();
    for ((all_count, noun), (imported_count, _)) in all.with_nouns().into_iter().zip(imported.with_nouns()) {
        if all_count > imported_count {
            skipped.push(pluralize(all_count - imported_count, noun));
        }
    }
    let mut text = format!("Imported {}.\n", describe_counts(imported));
    if !skipped.is_empty() {
        text += &format!("Skipped {}.\n", skipped.join(", "));
    }
    text
}

fn spool_error(error: io::Error) -> CliError {
    CliError::failed(format!(
        "cannot buffer the export in {}: {error}; choose another directory",
        temporary_file_name()
    ))
}
