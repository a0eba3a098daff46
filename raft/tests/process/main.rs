//! Tests of clusters whose nodes run as processes, so that they can be killed, paused, isolated and given failing
//! disks.

mod bulk_writer;
mod child_handle;
mod child_node;
mod fault_proxy;
mod load_generator;
#[path = "../common/open_file_limit.rs"]
mod open_file_limit;
#[path = "../common/ports.rs"]
mod ports;
mod process_cluster;
mod seeded_rng;
#[path = "../common/signals.rs"]
mod signals;
#[path = "../common/temp_directory.rs"]
mod temp_directory;
mod test_file_systems;
#[path = "../common/nightly_test_sizes.rs"]
mod test_size;
mod write_ledger;

mod chaos;
mod disk_faults;
mod failpoint_crashes;
mod harness_self_tests;
mod large_snapshots;
mod power_cuts;

/// Runs a node, if this process was started as one. See [`child_handle`].
#[test]
#[ignore = "a child of other tests"]
fn process_node() {
    child_handle::run_node_if_child();
}
