//! Golden samples for level 21: mutes, operators' profiles, hidden histories and conditional room data.

use super::{
    check_golden_body,
    storage_samples::{sample_namespace as ns, sample_room as room, sample_session_epoch, sample_user as user},
};
use crate::{
    command::{Command, Mute, Position, TokenTimes},
    state::user::profile::ProfileVersion,
};

const SAMPLE_TIME: u64 = 1_767_225_600_000;
pub const SAMPLE_MUTE: Mute = Mute { until: Some(SAMPLE_TIME) };
const SAMPLE_TOKEN: TokenTimes = TokenTimes { issued: Some(SAMPLE_TIME), expires: SAMPLE_TIME + 1 };

pub fn sample_team_commands() -> [Command; 7] {
    let info = r#"{"name":"Ada"}"#.to_owned();
    [
        Command::Mute { ns: ns(), room: room(), user: user(), for_ms: Some(60_000) },
        Command::Unmute { ns: ns(), room: room(), user: user() },
        Command::ExpireMutes,
        Command::SetProfiles { ns: ns(), profiles: vec![(user(), Some(info.clone()))] },
        Command::DescribeFromToken { by: sample_session_epoch(), info, token: SAMPLE_TOKEN, is_recovery: true },
        Command::HideHistory { ns: ns(), room: room(), is_hidden: true },
        Command::ChangeRoomData { ns: ns(), room: room(), seen: Some("1".to_owned()), data: Some("2".to_owned()) },
    ]
}

#[test]
fn team_state_values_match_golden_files() {
    check_golden_body("state_mute", vec![SAMPLE_MUTE]);
    check_golden_body("state_mute_expiry", vec![(SAMPLE_TIME, ns(), room(), user())]);
    check_golden_body(
        "state_profile_version",
        vec![ProfileVersion { changed: Position(812), token: Some(SAMPLE_TOKEN), replaced: vec![7] }],
    );
}
