//! Imports a file that `moim export` has written.
//!
//! ```text
//! objects ─▶ survey ─▶ spool ─▶ check of the cluster ─▶ POST /v1/import/records
//! ```
//!
//! The whole file is read before the first request. So a bad line, a missing end, a setting that is too low or a room that
//! exists changes nothing.

mod spool;
mod survey;

use std::io;

use clap::Args;
use http::Method;
use moim::admin::{
    export_format::{ExportCounts, ExportLine, read_header, read_line},
    record_import_types::{ExistingRoom, ImportNeeds, NumberedRecord, RecordImportRequest, RecordImportResult},
};
use moim_raft::{command::ExportRecord, level, state::RoomName};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use self::{
    spool::{Batch, Spool},
    survey::Survey,
};
use super::{
    SORT_BUFFER_BYTES, bad_lines::BadLines, external_sort::ExternalSort, objects::Objects, report_incomplete_import,
    sender::all_nodes_support,
};
use crate::cli::{
    CliError, admin_client::AdminClient, export::describe_counts, file_argument::temporary_file_name,
    output::sanitize_for_terminal, pluralize, print_error, print_wrapped, progress::Progress,
};

/// Number of existing rooms that are named.
const LISTED_ROOMS_MAX: u64 = 20;
/// Upper bound of the memory for the name of a room and the number of its line.
const ROOM_LINE_BYTES: usize = 400;

#[derive(Args, Clone, Copy, Default, PartialEq)]
pub struct ExportOptions {
    /// Take an export of moim with messages that are older than history.ttl; the nodes then delete those
    #[arg(long)]
    allow_expired: bool,
    /// Leave out the rooms of an export of moim that the cluster has with another history
    #[arg(long)]
    skip_existing: bool,
}

/// An export that was read to its end.
pub struct CheckedExport {
    options: ExportOptions,
    header: Box<RawValue>,
    survey: Survey,
    digest: Sha256,
    lines: Spool,
    /// The lines that the cluster checks beforehand: those of rooms, and those that begin a namespace.
    outline: Spool,
}

impl CheckedExport {
    /// Reads all lines, and reports each bad one.
    pub fn read(
        mut objects: Objects,
        options: ExportOptions,
        read_error: impl Fn(io::Error) -> CliError,
    ) -> Result<Self, CliError> {
        let refuse = |why: String| read_error(io::Error::other(sanitize_for_terminal(why)));
        let first = objects.next_object().map_err(&read_error)?.and_then(|(_, json)| json.ok()).unwrap_or_default();
        let header = read_header(&first).map_err(|why| refuse(format!("in its header, {why}")))?;
        let mut export = Self {
            options,
            header: RawValue::from_string(first).map_err(CliError::failed)?,
            survey: Survey::new(header.selection.clone()),
            digest: Sha256::new(),
            lines: Spool::new().map_err(spool_error)?,
            outline: Spool::new().map_err(spool_error)?,
        };
        let (mut bad_lines, mut progress, mut last_ns) = (BadLines::default(), Progress::delayed(), None);
        let mut rooms = ExternalSort::new(SORT_BUFFER_BYTES);
        while !bad_lines.are_too_many()
            && let Some((line, json)) = objects.next_object().map_err(&read_error)?
        {
            let checked = json.and_then(|json| {
                let parsed = read_line(&json, &header)?;
                export.survey.add(&parsed)?;
                export.digest.update(&json);
                Ok((
                    parsed,
                    NumberedRecord { line, record: RawValue::from_string(json).map_err(|error| error.to_string())? },
                ))
            });
            match checked {
                Ok((ExportLine::Record(record), line)) => {
                    let is_in_outline = match &record {
                        ExportRecord::OfUser { ns, .. } => last_ns.replace(ns.clone()) != last_ns,
                        ExportRecord::Room { ns, room, .. } => {
                            rooms
                                .push(ROOM_LINE_BYTES, ((ns.clone(), room.clone()), line.line))
                                .map_err(spool_error)?;
                            true
                        }
                        ExportRecord::InRoom { .. } | ExportRecord::Ban { .. } => false,
                    };
                    if is_in_outline {
                        export.outline.push(&record, line.clone()).map_err(spool_error)?;
                    }
                    export.lines.push(&record, line).map_err(spool_error)?;
                }
                Ok((ExportLine::End { .. }, _)) => {}
                Err(why) => {
                    export.survey.add_bad_line();
                    bad_lines.report(format_args!("line {line}"), why);
                }
            }
            progress.show(|| format!("read up to line {line}"));
        }
        if !bad_lines.are_too_many() && !export.survey.has_ended() {
            return Err(refuse("the export is cut short: its last line, of the type \"end\", is missing".to_owned()));
        }
        report_repeated_rooms(rooms, &mut bad_lines).map_err(spool_error)?;
        bad_lines.into_result()?;
        export.survey.warnings().for_each(|warning| print_error(&format!("warning: {warning}")));
        Ok(export)
    }

    /// Refuses a cluster that would not take or keep all records.
    pub async fn check_cluster(&mut self, admin: &mut AdminClient) -> Result<(), CliError> {
        if !all_nodes_support(admin, level::RECORD_IMPORTS).await? {
            return Err(CliError::Unsafe("some nodes are too old to import an export; upgrade all of them".to_owned()));
        }
        let oldest = self.survey.needs.oldest.filter(|_| !self.options.allow_expired);
        let (needs, mut existing) = (ImportNeeds { oldest, ..self.survey.needs }, 0);
        for batch in self.outline.take_batches().map_err(spool_error)? {
            let result = self.post(admin, batch.map_err(spool_error)?, Some(needs)).await.map_err(|error| {
                let code = error.print_and_get_exit_code();
                print_error("nothing was imported");
                CliError::Reported(code)
            })?;
            for ExistingRoom { ns, room } in result.existing {
                existing += 1;
                if existing <= LISTED_ROOMS_MAX {
                    print_error(&format!("the room {:?} in {:?} has another history here", room.as_str(), ns.as_str()));
                }
            }
        }
        let rooms = pluralize(existing, "room");
        if existing > 0 && !self.options.skip_existing {
            return Err(CliError::Unsafe(format!(
                "the cluster has {rooms} of the export already, and two histories are not merged; nothing was imported. Delete \
                 such rooms here, rename them in the file, or add --skip-existing to import only the others"
            )));
        }
        if existing > 0 {
            print_error(&format!("--skip-existing leaves {rooms} out"));
        }
        Ok(())
    }

    pub fn print_dry_run(&self) {
        let contents = describe_counts(self.survey.counts);
        print_wrapped(&format!("The export has {contents}. It fits the cluster's settings. Nothing was imported.\n"));
    }

    pub async fn send(mut self, admin: &mut AdminClient) -> Result<(), CliError> {
        let (mut imported, mut extended_rooms, mut progress) = (ExportCounts::default(), 0, Progress::immediate());
        let total = self.survey.records;
        for batch in self.lines.take_batches().map_err(spool_error)? {
            let batch = batch.map_err(spool_error)?;
            let done = batch.records_so_far;
            let result = self.post(admin, batch, None).await.map_err(report_incomplete_import)?;
            imported += result.imported;
            extended_rooms += result.extended_rooms;
            progress.show(|| format!("{done} of {total} records ({}%)", done * 100 / total));
        }
        print_wrapped(&summary(self.survey.counts, imported));
        if extended_rooms > 0 {
            print_error(&format!(
                "warning: an earlier export has brought {}. Such rooms have got only the new messages and members, and no \
                 later edits, reactions, deletions or leaves. For an exact copy, delete them first, or use a new cluster",
                pluralize(extended_rooms, "room")
            ));
        }
        Ok(())
    }

    async fn post(
        &self,
        admin: &mut AdminClient,
        Batch { records, continues, .. }: Batch,
        check: Option<ImportNeeds>,
    ) -> Result<RecordImportResult, CliError> {
        let digest = self.survey.is_partial().then(|| format!("{:.16x}", self.digest.clone().finalize()));
        let (header, skip_existing) = (self.header.clone(), self.options.skip_existing);
        let body =
            serde_json::to_vec(&RecordImportRequest { header, records, continues, digest, skip_existing, check });
        admin.send_idempotent(Method::POST, "/v1/import/records", body.map_err(CliError::failed)?.into()).await
    }
}

/// Reports each room that has a second line, as after a rename. The cluster would take it for a repetition, and skip it.
fn report_repeated_rooms(rooms: ExternalSort<(RoomName, u64)>, bad_lines: &mut BadLines) -> io::Result<()> {
    let mut previous = None;
    for room in rooms.into_sorted()? {
        let (name, line) = room?;
        if previous.replace(name) == previous && !bad_lines.are_too_many() {
            bad_lines.report(format_args!("line {line}"), "this room is in the file twice; rename it".to_owned());
        }
    }
    Ok(())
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
