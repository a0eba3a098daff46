//! Golden samples for room history since level 10: limits, the grace period before a limit falls, and imports.

use std::collections::BTreeMap;

use super::{
    check_golden_body, check_golden_variants,
    storage_samples::{sample_namespace, sample_room, sample_user},
};
use crate::{
    command::{
        Command, ExplicitLimits, ImportId, ImportIdBackfill, ImportedMessage, Limit::*, LimitKey, LimitSchedule,
        Limits, PendingFall, Position, RoomImport, RoomImportWithIds, SourceId,
    },
    state::ImportRecord,
};

const SAMPLE_TIME: u64 = 1_512_085_950_000;

pub fn sample_limit_commands() -> Vec<Command> {
    vec![
        Command::DeclareLimits([(HistorySize, 5000)].into()),
        Command::ChangeLimits { seen: Limits::from_fn(|_| 1).into(), limits: Limits::from_fn(|_| 2).into() },
    ]
}

#[test]
fn declared_limits_match_golden_files() {
    let all =
        [HistorySize, HistoryTtl, HistoryBytes, MidWindow, MidsPerUser, RoomsPerUser, SessionsPerUser, PresenceLimit];
    check_golden_variants("limit", all.into());
    check_golden_body("state_declared_limits", vec![(3_u64, ExplicitLimits::from([(HistorySize, 5000)]))]);
}

fn sample_pending_fall() -> Option<PendingFall> {
    Some(PendingFall { values: [(LimitKey::Limit(HistoryTtl), 1), (LimitKey::Grace, 0)].into(), since: SAMPLE_TIME })
}

pub fn sample_grace_commands() -> [Command; 2] {
    let seen = LimitSchedule::from_fn(|_| 2);
    let next = LimitSchedule { pending: sample_pending_fall(), ..seen.clone() };
    [Command::DeclareGrace(Some(86_400_000)), Command::ScheduleLimits { seen: seen.into(), next: next.into() }]
}

#[test]
fn grace_rows_match_golden_files() {
    check_golden_variants("limit_key", LimitKey::DELAYED.into());
    check_golden_body("state_pending_fall", vec![None, sample_pending_fall()]);
    check_golden_body("state_declared_grace", vec![BTreeMap::from([(3_u64, 86_400_000_u64)])]);
}

fn sample_room_import() -> RoomImport {
    let text = r#""hello""#.to_owned();
    let fields = r#""type":"note""#.to_owned();
    let messages = vec![ImportedMessage { at: SAMPLE_TIME, digest: 7, user: sample_user(), text, fields }];
    RoomImport { ns: sample_namespace(), room: sample_room(), total: 2, messages }
}

pub fn sample_import_command() -> Command {
    Command::Import(vec![sample_room_import()])
}

pub fn sample_import_id_commands() -> [Command; 2] {
    let id = SourceId::new("4711");
    let import = RoomImportWithIds {
        import: sample_room_import(),
        ids: vec![Some(ImportId::Given { id, repeat: 1, alias: Some(id) })],
    };
    let ids = vec![(Position(811), ImportId::InFields(id)), (Position(812), ImportId::Candidate(id))];
    let backfill = ImportIdBackfill { ns: sample_namespace(), room: sample_room(), ids, is_last: true };
    [Command::ImportWithIds(vec![import]), Command::BackfillImportIds(Box::new(backfill))]
}

#[test]
fn import_rows_match_golden_files() {
    let ranges = vec![(Position(810), Position(812))];
    check_golden_body("state_import_record", vec![ImportRecord { messages: 2, latest: SAMPLE_TIME, ranges }]);
    check_golden_body("state_import_keys", vec![((u64::MAX, u64::MAX), vec![(SAMPLE_TIME, 7_u64)])]);
}
