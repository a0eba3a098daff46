//! Runs the golden scripts, which list commands with their expected output. They show what each command does to the
//! state, and what a snapshot contains.

use crate::script_directory::run_golden_scripts;
use crate::script_runner::{snapshot_scripts::SnapshotScriptRunner, state_machine_scripts::StateScriptRunner};

#[test]
fn commands_match_the_golden_scripts() {
    run_golden_scripts("state", StateScriptRunner::default);
}

#[test]
fn snapshots_match_the_golden_scripts() {
    run_golden_scripts("snapshot", SnapshotScriptRunner::default);
}
