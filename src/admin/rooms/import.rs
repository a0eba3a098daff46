//! `POST /v1/import`: validates a batch of messages from another system, and writes it to the log as one command.
//!
//! A message may carry its id from that system, by which a later import recognizes it (see [`ImportId`]).

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use http::StatusCode;
use moim_raft::{
    command::{
        Command, ImportId, ImportOutcome, ImportRefusal, ImportedMessage, Limit, Limits, Namespace, Reply, RoomImport,
        RoomImportWithIds, SourceId, User, content_digest,
    },
    level,
    propose::TEXT_BYTES_MAX,
};
use tokio::time::{sleep, timeout};

use super::{
    import_backfill::{alias_in_fields, backfill_ids, candidate_in_fields, has_given_ids, id_or_candidate_in_fields},
    import_types::{
        IMPORT_MESSAGES_MAX, ImportCounts, ImportMessage, ImportRequest, ImportRoom, check_imported_room,
        parse_source_id,
    },
};
use crate::{
    admin::{
        common::{
            canonical_names::{parse_canonical_room, parse_canonical_user_in},
            mutation_helpers::{
                BodyWithExample, JsonBody, MutationResponse, change_refused_error, propose_and_await_play,
            },
            request_response::{AdminFailure, require_chat_namespace},
        },
        peers::bulk_writes::wait_for_capacity_of_all_nodes,
    },
    chat::external::post_message::checked_content,
    config::cluster_limits::show_limit,
    json::minify_json,
    node::Node,
    socketio::invalid_name_message,
};

/// How long to wait for the leader to adopt the higher limits of a voter that has just started.
const RAISED_LIMITS_TIMEOUT: Duration = Duration::from_secs(2);
const LIMITS_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl BodyWithExample for ImportRequest {
    const EXAMPLE: &'static str = r#"{ "rooms": [{ "room": "lobby", "messages": [] }] }"#;
}

pub async fn import_messages(
    State(node): State<Arc<Node>>,
    JsonBody(ImportRequest { mut rooms, dry_run, explicit_ids, resume }): JsonBody<ImportRequest>,
) -> Result<MutationResponse<ImportCounts>, AdminFailure> {
    rooms.retain(|room| !room.messages.is_empty());
    if message_locations(&rooms).count() > IMPORT_MESSAGES_MAX {
        return Err(too_large());
    }
    let checked_rooms: Vec<_> =
        rooms.iter().map(|room| checked_room(&node, room, explicit_ids)).collect::<Result<_, _>>()?;
    if dry_run {
        return Ok(MutationResponse::new(ImportCounts::default()).with_audit_detail("dry run"));
    }

    // Rooms that an older version imported get their ids first. If that is unfinished, the caller repeats the request
    // with the `resume` cursor.
    if let Some(cursor) = backfill_ids(&node, &checked_rooms, resume).await? {
        return Ok(MutationResponse::new(ImportCounts { resume: Some(cursor), ..ImportCounts::default() }));
    }

    let command = import_command(&node, checked_rooms);
    if command.size() > TEXT_BYTES_MAX {
        return Err(too_large());
    }

    wait_for_raised_limits(&node).await;
    let reply = propose_bulk_write(&node, command).await?;
    let counts = counts_from_reply(&node, reply, &rooms)?;
    let detail = format!("messages: {}", counts.imported);
    Ok(MutationResponse::new(counts).with_audit_detail(detail))
}

/// Yields each message's room and its index there, in the order in which the command imports them.
fn message_locations(rooms: &[ImportRoom]) -> impl Iterator<Item = (&ImportRoom, usize)> {
    rooms.iter().flat_map(|room| (0..room.messages.len()).map(move |index| (room, index)))
}

fn import_command(node: &Node, rooms: Vec<RoomImportWithIds>) -> Command {
    // If the caller gave ids, a cluster with older nodes must refuse the import rather than drop the ids.
    if node.store.cluster_supports(level::IMPORT_IDS) || rooms.iter().any(has_given_ids) {
        Command::ImportWithIds(rooms)
    } else {
        Command::Import(rooms.into_iter().map(|room| room.import).collect())
    }
}

fn counts_from_reply(node: &Node, reply: Reply, rooms: &[ImportRoom]) -> Result<ImportCounts, AdminFailure> {
    let (outcome, changed_indexes, duplicates) = match reply {
        Reply::Imported(outcome) => (outcome, Vec::new(), 0),
        Reply::ImportedWithIds { outcome, changed, possible_duplicates } => (outcome, changed, possible_duplicates),
        reply => return Err(AdminFailure::service_unavailable(format!("the log gave an unexpected reply: {reply:?}"))),
    };

    // The import stops at a refusal, so the refused message follows those that were imported or skipped.
    let ImportOutcome { imported, skipped, out_of_order, refusal } = outcome;
    if let Some(refusal) = refusal
        && let Some((room, index)) = message_locations(rooms).nth((imported + skipped) as usize)
    {
        let why = node.store.read(|state| describe_refusal(refusal, room, state.limits()));
        return Err(with_location(change_refused_error(why), room, index));
    }

    let changed = rooms
        .iter()
        .flat_map(|room| &room.messages)
        .enumerate()
        .filter(|(index, _)| changed_indexes.binary_search(index).is_ok())
        .filter_map(|(_, message)| given_id(message))
        .collect();
    let possible_duplicates = (duplicates > 0).then_some(duplicates);
    Ok(ImportCounts { imported, skipped, out_of_order, changed, possible_duplicates, resume: None })
}

pub(super) async fn propose_bulk_write(node: &Node, command: Command) -> Result<Reply, AdminFailure> {
    wait_for_capacity_of_all_nodes(node).await;
    Ok(propose_and_await_play(node, command).await?.reply)
}

/// Waits until the cluster's limits reach those configured on this voter. Operators often raise them just before an
/// import.
pub(super) async fn wait_for_raised_limits(Node { config, explicit_defaults, store, .. }: &Node) {
    let configured = config.explicit_limits(explicit_defaults);
    let has_lower_limit =
        || store.read(|state| configured.iter().any(|(limit, value)| state.limits().get(*limit) < *value));
    let is_voter = || store.status().voters.contains(&store.node());
    let limits_raised = async {
        while has_lower_limit() && is_voter() {
            sleep(LIMITS_POLL_INTERVAL).await;
        }
    };
    _ = timeout(RAISED_LIMITS_TIMEOUT, limits_raised).await;
}

fn checked_room(node: &Node, import: &ImportRoom, explicit_ids: bool) -> Result<RoomImportWithIds, AdminFailure> {
    let parse_names = || {
        let ns = import.ns.as_deref().unwrap_or("/");
        let ns = Namespace::new(ns).ok_or_else(|| AdminFailure::bad_request(invalid_name_message("ns", ns)))?;
        require_chat_namespace(node, &ns)?;
        let room = parse_canonical_room(node, &ns, &import.room)?;
        check_imported_room(&room).map_err(AdminFailure::bad_request)?;
        Ok((room, ns))
    };
    let (room, ns) = parse_names().map_err(|failure| with_location(failure, import, 0))?;

    let check =
        |(index, message)| checked_message(node, &ns, message).map_err(|failure| with_location(failure, import, index));
    let messages: Vec<_> = import.messages.iter().enumerate().map(check).collect::<Result<_, _>>()?;

    let sent_and_checked = import.messages.iter().zip(&messages);
    let ids = sent_and_checked.map(|(sent, checked)| import_id(sent, &checked.fields, explicit_ids)).collect();
    Ok(RoomImportWithIds { import: RoomImport { ns, room, total: import.total.unwrap_or_default(), messages }, ids })
}

fn import_id(message: &ImportMessage, fields: &str, explicit_ids: bool) -> Option<ImportId> {
    match given_id(message) {
        Some(id) => {
            let id = SourceId::new(&id);
            Some(ImportId::Given { id, repeat: message.repeat, alias: alias_in_fields(fields, id) })
        }
        // With `explicit_ids`, no field counts as the id, but a field may still match an id in a later import.
        None if explicit_ids => candidate_in_fields(fields),
        None => id_or_candidate_in_fields(fields),
    }
}

fn checked_message(node: &Node, ns: &Namespace, message: &ImportMessage) -> Result<ImportedMessage, AdminFailure> {
    let user = message.user.as_ref().map_or(Ok(User::SERVER), |name| parse_canonical_user_in(node, ns, name))?;
    let fields = message.fields.as_ref().map(|fields| fields.get());
    let content = checked_content(minify_json(message.text.get()), fields, node.chat.settings.message_rules)?;
    let digest = content_digest(&user, &content.text, message.repeat);
    Ok(ImportedMessage { at: message.at, digest, user, text: content.text, fields: content.fields })
}

fn given_id(message: &ImportMessage) -> Option<String> {
    parse_source_id(message.id.as_ref()?.get())
}

fn describe_refusal(refusal: ImportRefusal, ImportRoom { room, total, .. }: &ImportRoom, limits: &Limits) -> String {
    let exceeds = |what: String, name: &str, limit| {
        let value = show_limit(limit, limits.get(limit));
        format!("{what} {name} ({value}), so messages would be deleted; raise {name} on the nodes")
    };
    match refusal {
        ImportRefusal::TooOld => exceeds("the message is older than".to_owned(), "history.ttl", Limit::HistoryTtl),
        ImportRefusal::TooManyMessages => {
            let import = total.map_or(String::new(), |total| format!("with {total} imported messages, "));
            exceeds(format!("{import}room {room:?} would exceed"), "history.size", Limit::HistorySize)
        }
        ImportRefusal::TooManyBytes => {
            exceeds(format!("room {room:?} would exceed"), "history.bytes", Limit::HistoryBytes)
        }
        ImportRefusal::InFuture => "the time is in the future; check its unit and its time zone".to_owned(),
        ImportRefusal::Conversation => format!("{room:?} is the name of a direct conversation; choose another room"),
    }
}

fn with_location(failure: AdminFailure, room: &ImportRoom, index: usize) -> AdminFailure {
    let location = match room.messages.get(index).and_then(|message| message.line) {
        Some(line) => format!("line {line}"),
        None => format!("message {} of room {:?}", index + 1, room.room),
    };
    AdminFailure { message: format!("{location}: {}", failure.message), ..failure }
}

fn too_large() -> AdminFailure {
    let why = format!("a request is limited to {IMPORT_MESSAGES_MAX} messages and 1 MiB; split it up");
    AdminFailure::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", why)
}
