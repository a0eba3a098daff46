//! `POST /v1/import/records`: validates lines of an export, and writes them to the log as one command.

use std::sync::Arc;

use axum::extract::State;
use http::StatusCode;
use moim_raft::{
    command::{Command, ExportRecord, Limit, Limits, Namespace, RecordImport, RecordRefusal, Reply, RoomItem, Stamp},
    propose::TEXT_BYTES_MAX,
};

use super::{
    import::{propose_bulk_write, wait_for_raised_limits},
    import_types::IMPORT_MESSAGES_MAX,
    record_import_types::{ImportNeeds, NumberedRecord, RecordImportRequest, RecordImportResult},
};
use crate::{
    admin::{
        common::{
            mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, change_refused_error},
            request_response::{AdminFailure, require_chat_namespace},
        },
        export_format::{ExportCounts, ExportHeader, ExportLine, read_header, read_line},
    },
    config::cluster_limits::show_limit,
    node::Node,
    socketio::invalid_name_message,
};

const DAY_MS: u64 = 86_400_000;

impl BodyWithExample for RecordImportRequest {
    const EXAMPLE: &'static str = r#"{ "header": { "type": "moim-export", "version": 1, "cluster": "old", "position": "000000000mk", "at": 1767225600000 }, "records": [] }"#;
}

pub async fn import_records(
    State(node): State<Arc<Node>>,
    JsonBody(request): JsonBody<RecordImportRequest>,
) -> Result<MutationResponse<RecordImportResult>, AdminFailure> {
    let header =
        read_header(request.header.get()).map_err(|why| AdminFailure::bad_request(format!("header: {why}")))?;
    let check = |line| checked_record(&node, &header, line).map_err(|failure| at_line(failure, line));
    let records: Vec<ExportRecord> = request.records.iter().map(check).collect::<Result<_, _>>()?;
    wait_for_raised_limits(&node).await;
    if let Some(needs) = &request.needs {
        check_needs(&node, needs)?;
    }
    let Some(last_line) = request.records.last() else {
        return Ok(MutationResponse::new(RecordImportResult::default()));
    };
    let counts: Vec<ExportCounts> = records.iter().map(ExportCounts::of).collect();
    let command = Command::ImportRecords(Box::new(RecordImport {
        is_own: node.store.cluster().as_ref() == Some(&header.cluster),
        is_partial: request.partial || header.selection.user.is_some(),
        continues: request.continues,
        cluster: header.cluster,
        position: header.position,
        records,
    }));
    if counts.len() > IMPORT_MESSAGES_MAX || command.size() > TEXT_BYTES_MAX {
        return Err(at_line(
            too_large(format!("a request takes up to {IMPORT_MESSAGES_MAX} lines and 1 MiB")),
            last_line,
        ));
    }
    let reply = propose_bulk_write(&node, command).await?;
    let Reply::RecordsImported(outcome) = reply else {
        return Err(AdminFailure::service_unavailable(format!("the log gave an unexpected reply: {reply:?}")));
    };
    if let Some(refusal) = outcome.refusal {
        let line = request.records.get(outcome.added.len()).unwrap_or(last_line);
        return Err(at_line(change_refused_error(describe_refusal(refusal)), line));
    }
    let mut imported = ExportCounts::default();
    counts.into_iter().zip(outcome.added).filter(|(_, is_added)| *is_added).for_each(|(one, _)| imported += one);
    let detail = imported.with_nouns().map(|(count, noun)| format!("{noun}s: {count}")).join("; ");
    Ok(MutationResponse::new(RecordImportResult { imported, merged_rooms: outcome.merged_rooms })
        .with_audit_detail(detail))
}

fn checked_record(node: &Node, header: &ExportHeader, line: &NumberedRecord) -> Result<ExportRecord, AdminFailure> {
    let ExportLine::Record(record) = read_line(line.record.get(), header).map_err(AdminFailure::bad_request)? else {
        return Err(AdminFailure::bad_request("the end of an export is no record; leave it out"));
    };
    let bytes_max = node.config.limits.text;
    match &record {
        ExportRecord::Room { ns, .. } | ExportRecord::OfUser { ns, .. } => require_chat_namespace(node, ns)?,
        ExportRecord::InRoom { item: RoomItem::Message(message), .. } if message.content().bytes() > bytes_max => {
            return Err(too_large(format!(
                "the message exceeds limits.text ({bytes_max} bytes); raise it on all nodes"
            )));
        }
        ExportRecord::InRoom { .. } | ExportRecord::Ban { .. } => {}
    }
    Ok(record)
}

fn check_needs(node: &Node, needs: &ImportNeeds) -> Result<(), AdminFailure> {
    for ns in &needs.namespaces {
        let ns = Namespace::new(ns).ok_or_else(|| AdminFailure::bad_request(invalid_name_message("ns", ns)))?;
        require_chat_namespace(node, &ns)?;
    }
    let now = node.store.time();
    let lacking = node.store.read(|state| lacking_settings(needs, state.limits(), node.config.limits.text, now));
    match lacking.is_empty() {
        true => Ok(()),
        false => Err(change_refused_error(format!(
            "the cluster would not keep all messages; on the nodes, raise {}",
            lacking.join(", and ")
        ))),
    }
}

/// Names each setting that is too low, with its present and its needed value.
fn lacking_settings(needs: &ImportNeeds, limits: &Limits, text_bytes_max: usize, now: Stamp) -> Vec<String> {
    let age = needs.oldest.map_or(0, |oldest| now.saturating_sub(oldest));
    // The last number is the step to which the advice is rounded up.
    let settings = [
        ("history.size", Limit::HistorySize, limits.history_size, needs.room_messages, 1),
        ("history.bytes", Limit::HistoryBytes, limits.history_bytes, needs.room_bytes, 1 << 20),
        ("limits.text", Limit::HistoryBytes, text_bytes_max as u64, needs.message_bytes as u64, 1),
        ("history.ttl", Limit::HistoryTtl, limits.history_ttl_ms, age, DAY_MS),
    ];
    let describe = |(name, unit, present, needed, step): (&str, Limit, u64, u64, u64)| {
        let advised = show_limit(unit, needed.checked_next_multiple_of(step).unwrap_or(needed));
        let or_else = if unit == Limit::HistoryTtl { " (or import with --allow-expired)" } else { "" };
        (present < needed).then(|| format!("{name} from {} to at least {advised}{or_else}", show_limit(unit, present)))
    };
    settings.into_iter().filter_map(describe).collect()
}

fn describe_refusal(refusal: RecordRefusal) -> &'static str {
    match refusal {
        RecordRefusal::NoRoom => "the lines of a room must directly follow its line of the type \"room\"",
        RecordRefusal::OtherRoom => "this name belongs to another room or conversation here; delete that room first",
        RecordRefusal::IdTaken => {
            "the room has another message with this id; delete the room, or rename it in the file"
        }
        RecordRefusal::Trimmed => {
            "the room has already dropped messages with later ids; delete the room, or rename it in the file"
        }
        RecordRefusal::RoomFull => {
            "with the messages that it has, the room would exceed history.size or history.bytes; raise them on the nodes"
        }
        RecordRefusal::TooManyRooms => "the user would exceed limits.rooms-per-user; raise it on the nodes",
        RecordRefusal::TooManyBlocks => "the user has as many blocks as a user can have; remove this line",
    }
}

fn at_line(failure: AdminFailure, NumberedRecord { line, .. }: &NumberedRecord) -> AdminFailure {
    AdminFailure { message: format!("line {line}: {}", failure.message), ..failure }
}

fn too_large(why: String) -> AdminFailure {
    AdminFailure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", why)
}
