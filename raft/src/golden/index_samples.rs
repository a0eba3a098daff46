//! Samples of the values of level 11.

use super::check_golden_variants;
use crate::state::user_index::UserIndexBackfill::{After, Done};

#[test]
fn user_index_backfill_matches_its_golden_file() {
    check_golden_variants("state_user_index_backfill", vec![After(b"\x26/\0ada\0".to_vec()), Done]);
}
