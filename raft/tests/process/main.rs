//! Tests of clusters whose nodes are processes, which are killed, paused and cut off, and whose disks fail.

mod bulk_writer;
mod child_handle;
mod child_node;
mod fault_proxy;
mod fleet;
mod load_generator;
mod mount;
#[path = "../common/ports.rs"]
mod ports;
mod seeded_rng;
#[path = "../common/temp_folder.rs"]
mod temp_folder;
#[path = "../common/test_size.rs"]
mod test_size;
mod write_ledger;

mod chaos;
mod disk_faults;
mod failpoint_crashes;
mod large_snapshots;
mod power;
mod processes;

/// Runs a node, if this process was started as one. See [`child_handle`].
#[test]
fn process_node() {
    child_handle::run_node_if_child();
}
