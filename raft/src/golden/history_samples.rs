//! Samples of the commands and values of level 10 that concern the history of rooms.

use super::{check_golden_body, check_golden_variants};
use crate::command::{Command, ExplicitLimits, Limit::*, Limits};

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
