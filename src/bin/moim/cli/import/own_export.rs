//! Imports a file that `moim export` has written.
//!
//! ```text
//! objects ─▶ survey ─▶ spool ─▶ check of the settings ─▶ POST /v1/import/records
//! ```
//!
//! The whole file is read before the first request. So a bad line, a missing end or a setting that is too low changes nothing.

mod spool;
mod survey;

use std::io;

use http::Method;
use moim::admin::{
    export_format::{ExportCounts, ExportLine, read_header, read_line},
    record_import_types::{ImportNeeds, NumberedRecord, RecordImportRequest, RecordImportResult},
};
use moim_raft::level;
use serde_json::value::RawValue;

use self::{
    spool::{Batch, Spool},
    survey::Survey,
};
use super::{bad_lines::BadLines, objects::Objects, report_incomplete_import, sender::all_nodes_support};
use crate::cli::{
    CliError, admin_client::AdminClient, export::describe_counts, file_argument::temporary_file_name,
    output::sanitize_for_terminal, pluralize, print_error, print_wrapped, progress::Progress,
};

const NAMESPACES_PER_REQUEST: usize = 1000;

/// An export that was read to its end.
pub struct CheckedExport {
    header: Box<RawValue>,
    survey: Survey,
    spool: Spool,
}

impl CheckedExport {
    /// Reads all lines, and reports each bad one.
    pub fn read(mut objects: Objects, read_error: impl Fn(io::Error) -> CliError) -> Result<Self, CliError> {
        let refuse = |why: String| read_error(io::Error::other(sanitize_for_terminal(why)));
        let header = objects.next_object().map_err(&read_error)?.and_then(|(_, json)| json.ok()).unwrap_or_default();
        let parsed_header = read_header(&header).map_err(|why| refuse(format!("in its header, {why}")))?;
        let (mut survey, mut spool) = (Survey::default(), Spool::new().map_err(spool_error)?);
        let (mut bad_lines, mut progress) = (BadLines::default(), Progress::delayed());
        while !bad_lines.are_too_many()
            && let Some((line, json)) = objects.next_object().map_err(&read_error)?
        {
            let checked = json.and_then(|json| {
                let parsed = read_line(&json, &parsed_header)?;
                survey.add(&parsed)?;
                Ok((parsed, RawValue::from_string(json).map_err(|error| error.to_string())?))
            });
            match checked {
                Ok((ExportLine::Record(parsed), record)) => {
                    spool.push(&parsed, NumberedRecord { line, record }).map_err(spool_error)?;
                }
                Ok((ExportLine::End { .. }, _)) => {}
                Err(why) => bad_lines.report(format_args!("line {line}"), why),
            }
            progress.show(|| format!("read up to line {line}"));
        }
        if !bad_lines.are_too_many() && !survey.has_ended() {
            return Err(refuse("the export is cut short: its last line, of the type \"end\", is missing".to_owned()));
        }
        bad_lines.into_result()?;
        survey.warnings().for_each(|warning| print_error(&format!("warning: {warning}")));
        Ok(Self { header: RawValue::from_string(header).map_err(CliError::failed)?, survey, spool })
    }

    /// Refuses a cluster that would not take or keep all records.
    pub async fn check_cluster(&self, admin: &mut AdminClient, allow_expired: bool) -> Result<(), CliError> {
        if !all_nodes_support(admin, level::RECORD_IMPORTS).await? {
            return Err(CliError::Unsafe("some nodes are too old to import an export; upgrade all of them".to_owned()));
        }
        let mut namespaces = self.survey.namespaces.iter().map(ToString::to_string).peekable();
        loop {
            let needs = ImportNeeds {
                namespaces: namespaces.by_ref().take(NAMESPACES_PER_REQUEST).collect(),
                oldest: self.survey.needs.oldest.filter(|_| !allow_expired),
                ..self.survey.needs
            };
            self.post(admin, Batch::default(), Some(needs)).await.map_err(|error| {
                let code = error.print_and_get_exit_code();
                print_error("nothing was imported");
                CliError::Reported(code)
            })?;
            if namespaces.peek().is_none() {
                return Ok(());
            }
        }
    }

    pub fn print_dry_run(&self) {
        let contents = describe_counts(self.survey.counts);
        print_wrapped(&format!("The export has {contents}. It fits the cluster's settings. Nothing was imported.\n"));
    }

    pub async fn send(mut self, admin: &mut AdminClient) -> Result<(), CliError> {
        let (mut imported, mut merged_rooms, mut progress) = (ExportCounts::default(), 0, Progress::immediate());
        let total = self.survey.records;
        for batch in self.spool.take_batches().map_err(spool_error)? {
            let batch = batch.map_err(spool_error)?;
            let done = batch.records_so_far;
            let result = self.post(admin, batch, None).await.map_err(report_incomplete_import)?;
            imported += result.imported;
            merged_rooms += result.merged_rooms;
            progress.show(|| format!("{done} of {total} records ({}%)", done * 100 / total));
        }
        print_wrapped(&summary(self.survey.counts, imported));
        if merged_rooms > 0 {
            print_error(&format!(
                "warning: the cluster had {} of the export already. An import only adds, so what is stored there was neither \
                 edited nor removed. For an exact copy, delete the rooms first, or import into a new cluster",
                pluralize(merged_rooms, "room")
            ));
        }
        Ok(())
    }

    async fn post(
        &self,
        admin: &mut AdminClient,
        Batch { records, continues, .. }: Batch,
        needs: Option<ImportNeeds>,
    ) -> Result<RecordImportResult, CliError> {
        let (header, partial) = (self.header.clone(), self.survey.is_edited());
        let body = serde_json::to_vec(&RecordImportRequest { header, records, continues, partial, needs });
        admin.send_idempotent(Method::POST, "/v1/import/records", body.map_err(CliError::failed)?.into()).await
    }
}

fn summary(all: ExportCounts, imported: ExportCounts) -> String {
    let skipped = all.with_nouns().into_iter().zip(imported.with_nouns());
    let skipped: Vec<String> = skipped
        .filter(|((all, _), (new, _))| all > new)
        .map(|((all, noun), (new, _))| pluralize(all - new, noun))
        .collect();
    let mut text = format!("Imported {}.\n", describe_counts(imported));
    if !skipped.is_empty() {
        text += &format!("Skipped what the cluster had already, or what has ended since: {}.\n", skipped.join(", "));
    }
    text
}

fn spool_error(error: io::Error) -> CliError {
    CliError::failed(format!("cannot keep the export in {}: {error}; name another folder there", temporary_file_name()))
}
