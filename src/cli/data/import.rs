//! `moim import`: loads another chat's history from a JSON or CSV file. Files from `moim export` go to `own_export`.
//!
//! ```text
//! file ─▶ decode ─▶ objects ─▶ record_parser ─▶ shared_ids ─┬▶ batches ─▶ sender ─▶ POST /v1/import
//!           (lines, json_stream or csv)                     └▶ dry_run
//! ```
//!
//! The whole file is checked and sorted before the first request, because a room stores messages in the order they
//! arrive. Only one request is in flight at a time, so clients are served in between. The cluster recognises the
//! messages it already has, so the command keeps no state between runs.

mod backslashes;
mod bad_lines;
mod batches;
mod cells;
mod csv;
mod decode;
mod deletion_check;
mod dry_run;
mod extended_json;
mod external_sort;
mod extra_fields;
mod field_choices;
mod field_map;
mod json_stream;
mod lines;
mod newest_first;
mod objects;
mod own_export;
pub mod profiles;
mod record;
mod record_parser;
mod room_totals;
mod sender;
mod shared_ids;
mod text_type_check;
mod time;
mod time_zone;
mod warnings;

use std::{io, path::PathBuf};

use clap::Args;

use self::{
    bad_lines::BadLines,
    batches::Batcher,
    newest_first::FileOrder,
    objects::Objects,
    own_export::{CheckedExport, ExportImporter, ExportOptions},
    record::{Location, Record},
    record_parser::{ParseOptions, RecordParser},
    room_totals::{RoomCounter, RoomTotals},
    sender::BatchSender,
    shared_ids::RecordSort,
    text_type_check::TextTypeCheck,
};
use super::file_argument::{input_name, open_input};
use crate::{
    admin::{export_format::is_header, import_types::ImportCounts},
    cli::{
        CliError,
        admin_client::{AdminClient, AdminConnectionArgs},
        pluralize, print_error, print_wrapped,
        terminal::progress::Progress,
    },
};

/// How many bytes of messages are sorted in memory at once.
const SORT_BUFFER_BYTES: usize = 8 << 20;

#[derive(Args)]
#[command(after_help = r#"Each JSON object or CSV row is one message:
  {"room":"lobby","user":"ada","text":"hello","time":"2024-05-01T09:30:00Z"}

Every other field needs --keep or --drop; a run without them lists the names.
The time can also be a Unix timestamp. Nobody is notified, and a second run adds
only what is missing.

A file written by "moim export" also restores members, conversations,
reactions, read marks, blocks and bans, and its messages keep their ids.

Examples:
  moim import history.jsonl
  moim import --dry-run --time-zone Europe/Berlin --map user=Author history.csv
  moim import --room general --map user=author.name --drop author log.json.gz"#)]
pub struct ImportCommand {
    #[command(flatten)]
    source: ImportSource,
    /// Check the file against the cluster's limits, without importing it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    export: ExportOptions,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

#[derive(Args)]
struct ImportSource {
    /// JSON Lines, a JSON array or CSV with a header, optionally gzipped; - reads standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    options: ParseOptions,
}

impl ImportCommand {
    pub async fn run(self) -> Result<(), CliError> {
        self.source.options.choices.check_conflicts()?;
        let input = open_input(&self.source.file).map_err(|error| self.source.read_error(error))?;
        let mut admin = self.admin.clone().open_client_for_change().await?;
        // Report a wrong address or token before reading a large file.
        admin.cluster_status().await?;

        let mut objects =
            Objects::open(input, &self.source.options.map).map_err(|error| self.source.read_error(error))?;
        if let Some((_, Ok(first_object))) = objects.peek().map_err(|error| self.source.read_error(error))?
            && is_header(first_object)
        {
            let is_earlier_state = own_export::is_earlier_state_of_cluster(&mut admin, first_object).await?;
            return self.import_own_export(&mut admin, objects, is_earlier_state).await;
        }

        if self.export != ExportOptions::default() {
            let why = "--allow-expired, --skip-existing and --replace apply only to files written by \"moim export\"";
            return Err(CliError::Usage(why.to_owned()));
        }
        let CheckedFile { records, file_order, totals, text_types } = self.source.read(objects)?;
        text_types.run(&mut admin).await?;
        let (records, warning) = records.into_sorted().map_err(sort_error)?;
        if let Some(warning) = warning {
            print_error(&format!("warning: {warning}"));
        }

        if self.dry_run {
            return dry_run::check(&mut admin, records).await;
        }

        let records = file_order.order_ties(records, SORT_BUFFER_BYTES).map_err(sort_error)?;
        let rooms = pluralize(totals.rooms, "room");
        let ImportCounts { imported, skipped, out_of_order, .. } = send(&mut admin, records, totals).await?;
        let imported = pluralize(imported, "message");
        print_wrapped(&format!("Imported {imported} into {rooms}, and skipped {skipped} already in the cluster.\n"));
        if out_of_order > 0 {
            print_error(&format!(
                "warning: the history shows {} after newer ones, because imports are appended to existing messages",
                pluralize(out_of_order, "imported message")
            ));
        }
        Ok(())
    }

    async fn import_own_export(
        &self,
        admin: &mut AdminClient,
        objects: Objects,
        is_earlier_state: bool,
    ) -> Result<(), CliError> {
        if !self.source.options.are_default() {
            let why = "a moim export is imported as is, so leave out --ns, --room, --map, --keep, --drop and the time \
                       options. To import only a part, export only that part";
            return Err(CliError::Usage(why.to_owned()));
        }
        let export = CheckedExport::read(objects, is_earlier_state, |error| self.source.read_error(error))?;
        ExportImporter { admin, export, options: self.export }.run(self.dry_run).await
    }
}

struct CheckedFile {
    records: RecordSort,
    /// Whether the file lists each room newest first, which decides the order of messages with equal times.
    file_order: FileOrder,
    totals: RoomTotals,
    text_types: TextTypeCheck,
}

impl ImportSource {
    /// Reads all messages, and prints each bad line and warning.
    fn read(&self, mut objects: Objects) -> Result<CheckedFile, CliError> {
        let mut records = RecordSort::new(SORT_BUFFER_BYTES);
        let mut counter = RoomCounter::new();
        let mut parser = RecordParser::new(&self.options, objects.is_csv());
        let mut file_order = FileOrder::default();
        let mut text_types = TextTypeCheck::default();
        let mut location = Location::default();
        let mut bad_lines = BadLines::default();
        let mut progress = Progress::delayed();
        while !bad_lines.are_too_many()
            && let Some((line, json)) = objects.next_object().map_err(|error| self.read_error(error))?
        {
            location = location.next(line);
            match json.and_then(|json| parser.parse(location, &json)) {
                Ok(record) => {
                    file_order.add(&record);
                    text_types.add(&record);
                    counter.add(&record.room).map_err(sort_error)?;
                    records.push(record.bytes(), record).map_err(sort_error)?;
                }
                Err(why) => bad_lines.report(location, why),
            }
            progress.show(|| format!("read up to {location}"));
        }

        objects.notices().iter().for_each(|notice| print_error(notice));
        bad_lines.into_result()?;
        let has_no_objects = location.line == 0;
        if has_no_objects {
            print_error(&format!("warning: {} has no messages", input_name(&self.file).display()));
        } else if let Err(why) = parser.check_fields_matched() {
            return Err(CliError::Usage(format!("nothing was imported; {why}")));
        }
        let (warnings, choices) = parser.finish();
        warnings.lines().for_each(|warning| print_error(&warning));
        file_order.notices().for_each(print_error);
        if !has_no_objects {
            choices.check_complete()?;
        }
        Ok(CheckedFile { records, file_order, totals: counter.finish().map_err(sort_error)?, text_types })
    }

    fn read_error(&self, error: io::Error) -> CliError {
        CliError::Usage(format!("cannot read {}: {error}; nothing was imported", input_name(&self.file).display()))
    }
}

async fn send(
    admin: &mut AdminClient,
    records: impl Iterator<Item = io::Result<Record>>,
    totals: RoomTotals,
) -> Result<ImportCounts, CliError> {
    let total = totals.messages;
    let mut batcher = Batcher::new(records, totals);
    let mut sender = BatchSender::new(admin).await?;
    let mut sum = ImportCounts::default();
    let mut progress = Progress::immediate();
    while let Some(batch) = batcher.next_batch().map_err(sort_error)? {
        let counts = sender.send(batch).await.map_err(report_incomplete_import)?;
        sum.imported += counts.imported;
        sum.skipped += counts.skipped;
        sum.out_of_order += counts.out_of_order;
        let done = sum.imported + sum.skipped;
        progress.show(|| format!("{done} of {total} messages ({}%)", done * 100 / total));
    }
    sender.warn_of_id_conflicts();
    Ok(sum)
}

fn report_incomplete_import(error: CliError) -> CliError {
    report_with_outcome(
        error,
        "the import is not complete; fix the cause and run it again, which creates no duplicates",
    )
}

fn report_with_outcome(error: CliError, outcome: &str) -> CliError {
    let code = error.print_and_get_exit_code();
    print_error(outcome);
    CliError::Reported(code)
}

fn sort_error(error: io::Error) -> CliError {
    let directory = std::env::temp_dir();
    CliError::failed(format!(
        "cannot sort the messages in {}: {error}; set TMPDIR to another directory",
        directory.display()
    ))
}
