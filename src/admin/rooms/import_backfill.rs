//! Finds the source system's id in an imported message's fields, so that a repeated import can recognize the message.
//! Also backfills these ids in rooms that an older version imported.
//!
//! If an edit or deletion has already removed the field, only the time, user and text identify the message.

use moim_raft::{
    command::{Command, ImportId, ImportIdBackfill, Position, RoomImport, RoomImportWithIds, SourceId},
    propose::TEXT_BYTES_MAX,
    state::State,
};

use super::{
    import::propose_bulk_write,
    import_types::{BackfillCursor, IMPORT_MESSAGES_MAX, parse_source_id},
};
use crate::{admin::common::request_response::AdminFailure, json::RawJsonObject, node::Node};

/// Fields where `moim import` stores a line's id. The first is used if the line has both `id` and `original_id`.
const ID_FIELDS: [&str; 3] = ["original_original_id", "original_id", "_id"];
/// Common id fields of other systems, which a later export may turn into its `id`.
const CANDIDATE_FIELDS: [&str; 5] = ["message_id", "messageid", "msg_id", "uuid", "ts"];
/// The steps of a request, each one command, must finish before `moim import` times out, even with backpressure.
const STEPS_PER_REQUEST: usize = 3;

pub fn id_or_candidate_in_fields(fields: &str) -> Option<ImportId> {
    find_id(fields, &ID_FIELDS, None).map(ImportId::InFields).or_else(|| candidate_in_fields(fields))
}

pub fn candidate_in_fields(fields: &str) -> Option<ImportId> {
    find_id(fields, &CANDIDATE_FIELDS, None).map(ImportId::Candidate)
}

/// Returns an id in the fields that differs from `given`: the one the message would otherwise have.
pub fn alias_in_fields(fields: &str, given: SourceId) -> Option<SourceId> {
    find_id(fields, &ID_FIELDS, Some(given))
}

/// Tries `names` in order, skipping the id `except`. `fields` is a JSON object without its braces.
fn find_id(fields: &str, names: &[&str], except: Option<SourceId>) -> Option<SourceId> {
    let json = format!("{{{fields}}}");
    let object = RawJsonObject::read(&json)?;
    let id_under = |wanted: &str| {
        let exact = object.members().find(|(name, _)| *name == wanted);
        let (_, value) = exact.or_else(|| object.members().find(|(name, _)| name.eq_ignore_ascii_case(wanted)))?;
        Some(SourceId::new(&parse_source_id(value)?))
    };
    names.iter().copied().filter_map(id_under).find(|id| Some(*id) != except)
}

pub fn has_given_ids(room: &RoomImportWithIds) -> bool {
    room.ids.iter().any(|id| matches!(id, Some(ImportId::Given { .. })))
}

/// Backfills each room that receives messages with given ids. Without a `cursor`, this runs to completion. With one, it
/// stops after [`STEPS_PER_REQUEST`] steps and returns the cursor to continue from.
pub async fn backfill_ids(
    node: &Node,
    rooms: &[RoomImportWithIds],
    cursor: Option<BackfillCursor>,
) -> Result<Option<BackfillCursor>, AdminFailure> {
    let can_caller_resume = cursor.is_some();
    let mut steps = 0;
    for RoomImportWithIds { import, .. } in rooms.iter().filter(|room| has_given_ids(room)) {
        let ns = Some(import.ns.to_string());
        let room = Some(import.room.to_string());
        let room_cursor = cursor.as_ref().filter(|cursor| cursor.ns == ns && cursor.room == room);
        let mut after = Position(room_cursor.map_or(0, |cursor| cursor.after));
        while let Some(step) = node.store.read(|state| next_step(state, import, &mut after)) {
            propose_bulk_write(node, Command::BackfillImportIds(Box::new(step))).await?;
            steps += 1;
            if can_caller_resume && steps == STEPS_PER_REQUEST {
                return Ok(Some(BackfillCursor { ns, room, after: after.0 }));
            }
        }
    }
    Ok(None)
}

/// Reads up to one import's worth of messages, and advances `after`. Returns `None` if the room needs no backfill,
/// which is also the case once a step with `is_last` has been applied.
fn next_step(
    state: &State,
    RoomImport { ns, room, .. }: &RoomImport,
    after: &mut Position,
) -> Option<ImportIdBackfill> {
    let mut entries = state.entries_for_id_backfill(ns, room, *after)?;
    let mut ids = Vec::new();
    let mut bytes = 0;
    for entry in entries.by_ref().take(IMPORT_MESSAGES_MAX) {
        *after = entry.position;
        let Some(content) = entry.what.message() else { continue };
        ids.extend(id_or_candidate_in_fields(content.fields).map(|id| (entry.position, id)));
        bytes += content.bytes();
        if bytes >= TEXT_BYTES_MAX {
            break;
        }
    }
    Some(ImportIdBackfill { ns: ns.clone(), room: room.clone(), ids, is_last: entries.next().is_none() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_found_under_each_name_that_a_release_has_stored() {
        let seven = SourceId::new("7");
        for fields in [
            r#""ts":"1.5","original_id":7"#,
            r#""original_ID":"7""#,
            r#""_id":{"$oid":"7"}"#,
            r#""original_ID":1,"original_id":7"#,
            r#""original_id":1,"original_original_id":7"#,
            r#""original_id":7,"original_id":1"#,
        ] {
            assert_eq!(id_or_candidate_in_fields(fields), Some(ImportId::InFields(seven)), "{fields}");
        }
        assert_eq!(id_or_candidate_in_fields(r#""messageId":7"#), Some(ImportId::Candidate(seven)));
        for fields in ["", r#""original_id":null"#, r#""original_id":"""#, r#""reply":{"original_id":7}"#] {
            assert_eq!(id_or_candidate_in_fields(fields), None, "{fields}");
        }
    }
}
