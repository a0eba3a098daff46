//! Tests of clusters whose nodes are processes, which are killed, paused and cut off, and whose disks fail.

mod bulk_writer;
mod child_handle;
mod child_node;
mod fault_proxy;
mod fleet;
mod load;
mod mount;
#[path = "../common/ports.rs"]
mod ports;
mod random;
#[path = "../common/temp_folder.rs"]
mod temp_folder;
#[path = "../common/test_size.rs"]
mod test_size;
mod write_ledger;

mod chaos;
mod crash;
mod disk_faults;
mod power;
mod processes;
mod snapshots;

/// Runs a node, if this process was started as one. See [`child_handle`].
#[test]
fn process_node() {
    child_handle::run_if_child();
}
