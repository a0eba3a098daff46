//! Golden samples of the values that track backfills: of the user index, and of the room and user totals.

use super::{check_golden_body, check_golden_variants};
use crate::state::{
    cluster::totals::{NameCount, Totals},
    user::user_index::UserIndexBackfill::{After, Done},
};

#[test]
fn user_index_backfill_matches_its_golden_file() {
    let last_indexed_key = b"\x26/\0ada\0".to_vec(); // A table's byte, a namespace and a user.
    check_golden_variants("state_user_index_backfill", vec![After(last_indexed_key), Done]);
}

#[test]
fn totals_match_their_golden_file() {
    let rooms = NameCount { count: 300, cursor: None };
    let users = NameCount { count: 256, cursor: Some(b"/\0ada\0".to_vec()) };
    check_golden_body("state_totals", vec![Totals { rooms, users }]);
}
