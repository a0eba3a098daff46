//! Samples of the commands and values of level 10 that concern the history of rooms.

use super::{
    check_golden_body, check_golden_variants,
    storage_samples::{sample_namespace, sample_room, sample_user},
};
use crate::{
    command::{Command, ExplicitLimits, ImportedMessage, Limit::*, Limits, Position, RoomImport},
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

pub fn sample_import_command() -> Command {
    let (text, fields) = (r#""hello""#.to_owned(), r#""type":"note""#.to_owned());
    let messages = vec![ImportedMessage { at: SAMPLE_TIME, digest: 7, user: sample_user(), text, fields }];
    Command::Import(vec![RoomImport { ns: sample_namespace(), room: sample_room(), total: 2, messages }])
}

#[test]
fn import_rows_match_golden_files() {
    let ranges = vec![(Position(810), Position(812))];
    check_golden_body("state_import_record", vec![ImportRecord { messages: 2, latest: SAMPLE_TIME, ranges }]);
    check_golden_body("state_import_keys", vec![((u64::MAX, u64::MAX), vec![(SAMPLE_TIME, 7_u64)])]);
}
