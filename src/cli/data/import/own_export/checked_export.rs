//! Reads and validates a whole export, and spools its records to temporary files for the import.

use std::io;

use moim_raft::command::{ExportRecord, RoomItem};
use serde_json::value::RawValue;

use super::{
    restrictions::RestrictionFilter,
    room_index::{RoomIndex, RoomIndexer},
    spool::Spool,
    spool_error,
    survey::Survey,
};
use crate::{
    admin::{
        export_format::{ExportHeader, ExportLine, read_header, read_line},
        record_import_types::NumberedRecord,
    },
    cli::{
        CliError,
        data::import::{bad_lines::BadLines, objects::Objects},
        print_error,
        terminal::{output::sanitize_for_terminal, progress::Progress},
    },
    json::is_json_string,
};

pub struct CheckedExport {
    pub header: ExportHeader,
    pub header_json: Box<RawValue>,
    pub survey: Survey,
    pub rooms: RoomIndex,
    pub lines: Spool,
    /// The lines that the cluster checks before the import starts, so that a refusal leaves nothing behind: each room's
    /// first line, each namespace's first per-user record, and the first message that needs `text-type = "any"`.
    pub outline: Spool,
}

impl CheckedExport {
    /// Reads all lines, and reports each bad one.
    pub fn read(
        mut objects: Objects,
        is_earlier_state: bool,
        read_error: impl Fn(io::Error) -> CliError,
    ) -> Result<Self, CliError> {
        let refuse = |why: String| read_error(io::Error::other(sanitize_for_terminal(why)));
        let header_line =
            objects.next_object().map_err(&read_error)?.and_then(|(_, json)| json.ok()).unwrap_or_default();
        let header = read_header(&header_line).map_err(|why| refuse(format!("in its header, {why}")))?;

        let mut survey = Survey::default();
        let mut rooms = RoomIndexer::new();
        let mut last_user_record_ns = None;
        let mut needs_any_text = false;
        let mut lines = Spool::new().map_err(CliError::failed)?;
        let mut outline = Spool::new().map_err(CliError::failed)?;
        let mut restrictions = RestrictionFilter::new(&header, is_earlier_state);
        let mut spool_record = |record: ExportRecord, line: u64, json: String| {
            if !restrictions.admit(&record) {
                return Ok(());
            }
            let numbered = NumberedRecord { line, record: RawValue::from_string(json)?, digest: None };
            let is_in_outline = match &record {
                ExportRecord::OfUser { ns, .. } => {
                    let previous_ns = last_user_record_ns.replace(ns.clone());
                    previous_ns.as_ref() != Some(ns)
                }
                ExportRecord::Room { .. } => true,
                ExportRecord::InRoom { item: RoomItem::Message(message), .. } if !needs_any_text => {
                    needs_any_text = !is_json_string(&message.text) && !header.withholds_text_of(message);
                    needs_any_text
                }
                ExportRecord::InRoom { .. } | ExportRecord::Ban { .. } => false,
            };
            if is_in_outline {
                outline.push(&record, numbered.clone())?;
            }
            rooms.add(line, &record)?;
            lines.push(&record, numbered)
        };

        let mut bad_lines = BadLines::default();
        let mut progress = Progress::delayed();
        while !bad_lines.are_too_many()
            && let Some((line, json)) = objects.next_object().map_err(&read_error)?
        {
            let checked = json.and_then(|json| {
                let parsed = read_line(&json, &header)?;
                survey.add(&parsed)?;
                Ok((parsed, json))
            });
            match checked {
                Ok((ExportLine::Record(record), json)) => spool_record(record, line, json).map_err(spool_error)?,
                Ok((ExportLine::End { .. }, _)) => {}
                Err(why) => {
                    survey.add_bad_line();
                    bad_lines.report(format_args!("line {line}"), why);
                }
            }
            progress.show(|| format!("read up to line {line}"));
        }

        let has_read_all = !bad_lines.are_too_many();
        if has_read_all && !survey.has_ended() {
            return Err(refuse("the export is cut short: its final \"end\" line is missing".to_owned()));
        }
        let rooms = rooms.finish(&mut bad_lines).map_err(spool_error)?;
        bad_lines.into_result()?;
        survey.warnings().for_each(|warning| print_error(&format!("warning: {warning}")));
        if let Some(notice) = restrictions.notice() {
            print_error(&notice);
        }
        let header_json = RawValue::from_string(header_line).map_err(CliError::failed)?;
        Ok(Self { header, header_json, survey, rooms, lines, outline })
    }
}
