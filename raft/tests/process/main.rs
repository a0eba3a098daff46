//! Tests of clusters whose nodes are processes, which are killed, paused and cut off, and whose disks fail.

mod fill;
mod fleet;
#[path = "../common/folder.rs"]
mod folder;
mod ledger;
mod load;
mod mount;
mod node;
#[path = "../common/ports.rs"]
mod ports;
mod process;
mod proxy;
mod random;
#[path = "../common/size.rs"]
mod size;

mod chaos;
mod crash;
mod faults;
mod power;
mod processes;
mod snapshots;

/// Runs a node, if this process was started as one. See [`child_handle`].
#[test]
fn process_node() {
    process::enter();
}
