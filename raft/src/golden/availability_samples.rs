//! Golden samples for level 20: the commands and values that move votes between nodes.

use std::collections::BTreeMap;

use super::{check_golden_body, check_golden_variants};
use crate::command::{Availability, Command};

pub fn sample_availability_commands() -> [Command; 2] {
    [Command::DeclareAvailability(Availability::Spare), Command::Forget { node: 3, incarnation: 2 }]
}

#[test]
fn availabilities_match_golden_files() {
    check_golden_variants("availability", vec![Availability::Spare, Availability::Unfit, Availability::Leaving]);
    check_golden_body("state_availability", vec![BTreeMap::from([(3_u64, Availability::Leaving)])]);
}
