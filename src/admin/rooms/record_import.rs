//! `POST /v1/import/records`: validates lines from `moim export`, and writes them to the log as one command. A dry run
//! instead checks that the cluster's limits fit the whole export, and lists the rooms that already exist.

use std::{collections::BTreeSet, sync::Arc};

use axum::extract::State;
use http::StatusCode;
use moim_raft::{
    command::{
        Command, ExportRecord, ExportedMessage, Limit, Limits, RecordImport, RecordRefusal, Reply, RoomItem, Stamp,
    },
    internal,
    propose::TEXT_BYTES_MAX,
};

use super::{
    import::{propose_bulk_write, wait_for_raised_limits},
    import_types::IMPORT_MESSAGES_MAX,
    record_import_types::{
        ExistingRoom, ImportNeeds, NumberedRecord, ROOM_DELETED_MESSAGE, RecordImportRequest, RecordImportResponse,
        RecordImportResult,
    },
};
use crate::{
    admin::{
        common::{
            mutation_helpers::{BodyWithExample, JsonBody, MutationResponse, change_refused_error},
            request_response::{AdminFailure, await_fresh_state, require_chat_namespace},
        },
        export_format::{ExportCounts, ExportHeader, ExportLine, read_header, read_line},
    },
    chat::wire::message_rules::MessageRules,
    config::cluster_limits::show_limit,
    node::Node,
};

const DAY_MS: u64 = 86_400_000;
const MIB: u64 = 1 << 20;

impl BodyWithExample for RecordImportRequest {
    const EXAMPLE: &'static str = r#"{ "header": { "type": "moim-export", "version": 1, "cluster": "old", "position": "000000000mk", "at": 1767225600000 }, "records": [] }"#;
}

pub async fn import_records(
    State(node): State<Arc<Node>>,
    JsonBody(request): JsonBody<RecordImportRequest>,
) -> Result<MutationResponse<RecordImportResponse>, AdminFailure> {
    let header =
        read_header(request.header.get()).map_err(|why| AdminFailure::bad_request(format!("header: {why}")))?;
    if request.records.len() > IMPORT_MESSAGES_MAX {
        return Err(too_large(format!("a request is limited to {IMPORT_MESSAGES_MAX} lines; split it up")));
    }
    let to_record = |line| checked_record(&node, &header, line).map_err(|failure| at_line(failure, line));
    let import = RecordImport {
        records: request.records.iter().map(to_record).collect::<Result<_, _>>()?,
        position: header.position,
        resumes: request.resumes,
        skips_conflicts: request.skip_existing,
        continues: request.continues,
    };
    wait_for_raised_limits(&node).await;

    if let Some(needs) = &request.check {
        await_fresh_state(&node).await?;
        check_limits_fit(&node, needs)?;
        let existing = existing_rooms(&node, &import.records, request.all_existing);
        let response = dry_run_response(&node, &header, existing);
        return Ok(MutationResponse::new(response).with_audit_detail("dry run"));
    }

    let result = commit(&node, &header, import, &request.records).await?;
    let detail = result.imported.with_nouns().map(|(count, noun)| format!("{noun}s: {count}")).join("; ");
    Ok(MutationResponse::new(RecordImportResponse { result, ..Default::default() }).with_audit_detail(detail))
}

fn dry_run_response(node: &Node, header: &ExportHeader, existing: Vec<ExistingRoom>) -> RecordImportResponse {
    node.store.read(|state| {
        let incomplete = existing
            .iter()
            .filter(|ExistingRoom { ns, room, .. }| internal::is_import_incomplete(state, ns, room))
            .cloned()
            .collect();
        let predates_restore =
            state.predecessors().iter().any(|old| old.cluster == header.cluster && header.position <= old.last);
        let result = RecordImportResult { existing, ..Default::default() };
        RecordImportResponse { result, incomplete, predates_restore }
    })
}

/// `lines` are the source lines of the import's records, for error messages.
async fn commit(
    node: &Node,
    header: &ExportHeader,
    import: RecordImport,
    lines: &[NumberedRecord],
) -> Result<RecordImportResult, AdminFailure> {
    let mut result = RecordImportResult::default();
    let Some(last_line) = lines.last() else { return Ok(result) };
    let counts: Vec<_> = import.records.iter().map(ExportCounts::of).collect();
    let command = Command::ImportRecords(Box::new(import));
    if command.size() > TEXT_BYTES_MAX {
        return Err(at_line(too_large("a request is limited to 1 MiB of lines".to_owned()), last_line));
    }
    let reply = propose_bulk_write(node, command).await?;
    let Reply::RecordsImported(outcome) = reply else {
        return Err(AdminFailure::service_unavailable(format!("the log gave an unexpected reply: {reply:?}")));
    };

    // `added` has one flag for each record before the refused one.
    if let Some(refusal) = outcome.refusal
        && let Some(line) = lines.get(outcome.added.len())
    {
        // The command consumed the records, so the refused one is parsed again.
        let record = checked_record(node, header, line)?;
        let why = node.store.read(|state| describe_refusal(refusal, &record, state.limits()));
        return Err(at_line(change_refused_error(why), line));
    }
    for (count, is_added) in counts.into_iter().zip(outcome.added) {
        if is_added {
            result.imported += count;
        }
    }
    Ok(result)
}

/// Lists the rooms that conflict with the records. With `all_existing`, also lists every room of the same name.
fn existing_rooms(node: &Node, records: &[ExportRecord], all_existing: bool) -> Vec<ExistingRoom> {
    let mut existing = BTreeSet::new();
    for record in records {
        let ExportRecord::Room { ns, room, about } = record else { continue };
        node.store.read(|state| {
            let same_name = (all_existing && state.room(ns, room).is_some()).then(|| room.clone());
            for room in state.conflicting_room(ns, room, about).into_iter().chain(same_name) {
                let users = state.conversation(ns, &room).map_or(Vec::new(), |conversation| conversation.users);
                existing.insert(ExistingRoom { ns: ns.clone(), room, users });
            }
        });
    }
    existing.into_iter().collect()
}

fn checked_record(node: &Node, header: &ExportHeader, line: &NumberedRecord) -> Result<ExportRecord, AdminFailure> {
    let ExportLine::Record(mut record) = read_line(line.record.get(), header).map_err(AdminFailure::bad_request)?
    else {
        return Err(AdminFailure::bad_request("the \"end\" line is not a record; leave it out"));
    };
    if let ExportRecord::Room { about, .. } = &mut record {
        about.digest = line.digest.ok_or_else(|| AdminFailure::bad_request("a \"room\" line needs a digest"))?;
    }
    match &mut record {
        ExportRecord::Room { ns, .. } | ExportRecord::OfUser { ns, .. } => require_chat_namespace(node, ns)?,
        ExportRecord::InRoom { item: RoomItem::Message(message), .. } => {
            check_message(node.chat.settings.message_rules, header, message)?;
        }
        ExportRecord::InRoom { .. } | ExportRecord::Ban { .. } => {}
    }
    Ok(record)
}

/// A withheld text becomes empty where `null` is not allowed, because even a chat of strings exports such texts.
fn check_message(
    rules: MessageRules,
    header: &ExportHeader,
    message: &mut ExportedMessage,
) -> Result<(), AdminFailure> {
    if let Err(refusal) = rules.check_text_type(&message.text) {
        if !header.withholds_text_of(message) {
            return Err(refusal.into());
        }
        message.text = "\"\"".to_owned();
    }
    let bytes_max = rules.bytes_max;
    if message.content().bytes() > bytes_max {
        return Err(too_large(format!("the message exceeds limits.text ({bytes_max} bytes); raise it on all nodes")));
    }
    Ok(())
}

fn check_limits_fit(node: &Node, needs: &ImportNeeds) -> Result<(), AdminFailure> {
    let now = node.store.time();
    let raises = node.store.read(|state| required_raises(needs, state.limits(), node.config.limits.text, now));
    if raises.is_empty() {
        Ok(())
    } else {
        Err(change_refused_error(format!(
            "the cluster would not keep the whole export; on the nodes, raise {}",
            raises.join(", and ")
        )))
    }
}

fn required_raises(needs: &ImportNeeds, limits: &Limits, text_bytes_max: usize, now: Stamp) -> Vec<String> {
    let raise = |name: &str, shown_like: Limit, current: u64, advised: u64| {
        format!("{name} from {} to at least {}", show_limit(shown_like, current), show_limit(shown_like, advised))
    };
    let round_up = |value: u64, step: u64| value.checked_next_multiple_of(step).unwrap_or(value);
    let mut raises = Vec::new();
    if limits.history_size < needs.room_messages {
        raises.push(raise("history.size", Limit::HistorySize, limits.history_size, needs.room_messages));
    }
    if limits.history_bytes < needs.room_bytes {
        raises.push(raise("history.bytes", Limit::HistoryBytes, limits.history_bytes, round_up(needs.room_bytes, MIB)));
    }
    if text_bytes_max < needs.message_bytes {
        let any_limit_in_bytes = Limit::HistoryBytes;
        raises.push(raise("limits.text", any_limit_in_bytes, text_bytes_max as u64, needs.message_bytes as u64));
    }
    if limits.rooms_per_user < needs.rooms_per_user {
        raises.push(raise("limits.rooms-per-user", Limit::RoomsPerUser, limits.rooms_per_user, needs.rooms_per_user));
    }
    let oldest_age_ms = needs.oldest.map_or(0, |oldest| now.saturating_sub(oldest));
    if limits.history_ttl_ms < oldest_age_ms {
        let ttl = raise("history.ttl", Limit::HistoryTtl, limits.history_ttl_ms, round_up(oldest_age_ms, DAY_MS));
        raises.push(format!("{ttl} (or import with --allow-expired)"));
    }
    raises
}

fn describe_refusal(refusal: RecordRefusal, record: &ExportRecord, limits: &Limits) -> String {
    let subject = match record {
        ExportRecord::InRoom { item: RoomItem::Member { user, .. }, .. }
        | ExportRecord::OfUser { user, .. }
        | ExportRecord::Ban { user, .. } => format!("the user {:?}", user.as_str()),
        ExportRecord::Room { room, .. } | ExportRecord::InRoom { room, .. } => format!("the room {:?}", room.as_str()),
    };
    let limit = |limit| show_limit(limit, limits.get(limit));
    match refusal {
        RecordRefusal::NoRoom => "a room's lines must directly follow its \"room\" line".to_owned(),
        RecordRefusal::Conflict => format!(
            "{subject} was written to during the import; stop its writers and use --replace, or use --skip-existing"
        ),
        RecordRefusal::Deleted => format!("{subject} {ROOM_DELETED_MESSAGE}"),
        RecordRefusal::BadId => format!("in {subject}, this id belongs to another message or has expired"),
        RecordRefusal::RoomFull => format!(
            "together with its existing messages, {subject} would exceed history.size ({}) or history.bytes ({}); raise them",
            limit(Limit::HistorySize),
            limit(Limit::HistoryBytes)
        ),
        RecordRefusal::TooManyRooms => {
            format!("{subject} would exceed limits.rooms-per-user ({}); raise it", limit(Limit::RoomsPerUser))
        }
        RecordRefusal::TooManyBlocks => {
            format!("{subject} has reached the block limit and must unblock someone first")
        }
    }
}

fn at_line(failure: AdminFailure, NumberedRecord { line, .. }: &NumberedRecord) -> AdminFailure {
    AdminFailure { message: format!("line {line}: {}", failure.message), ..failure }
}

fn too_large(why: String) -> AdminFailure {
    AdminFailure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", why)
}
