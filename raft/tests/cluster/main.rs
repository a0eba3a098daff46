//! Tests of clusters whose stores all run in this process.

mod cluster;
mod linked;
#[allow(dead_code, reason = "only file systems in memory are used here")]
#[path = "../process/mount.rs"]
mod mount;
#[path = "../process/proxy.rs"]
mod proxy;
#[path = "../common/size.rs"]
mod size;

mod backup;
mod checkpoint_full;
mod copy;
mod cut;
mod divergence;
mod election;
mod folder_golden;
mod grow;
mod levels;
mod members;
mod recover;
mod retention;
mod snapshot_damage;
mod store;
mod traps;
