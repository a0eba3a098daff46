//! Tests of clusters whose stores all run in this process.

#[path = "../process/fault_proxy.rs"]
mod fault_proxy;
mod harness;
mod linked_cluster;
#[allow(dead_code, reason = "only file systems in memory are used here")]
#[path = "../process/mount.rs"]
mod mount;
#[path = "../common/test_size.rs"]
mod test_size;

mod backup;
mod checkpoint_full;
mod divergence;
mod election;
mod folder_copy;
mod folder_golden;
mod levels;
mod members;
mod partition;
mod pitfalls;
mod recovery;
mod retention;
mod scale_out;
mod snapshot_damage;
mod store;
