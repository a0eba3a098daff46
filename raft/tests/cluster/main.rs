//! Tests of clusters whose stores all run in this process.

mod fault_link_setup;
#[path = "../process/fault_proxy.rs"]
mod fault_proxy;
mod harness;
#[allow(dead_code, reason = "only file systems in memory are used here")]
#[path = "../process/test_file_systems.rs"]
mod mount;
#[path = "../common/open_file_limit.rs"]
mod open_file_limit;
#[path = "../common/session_status.rs"]
mod session_status;
#[path = "../common/nightly_test_sizes.rs"]
mod test_size;

mod backup;
mod data_directory_golden;
mod divergence;
mod duplicate_node;
mod election;
mod full_disk;
mod last_node_recovery;
mod log_retention;
mod membership_changes;
mod mixed_versions;
mod partition;
mod pipelining;
mod replication_pitfalls;
mod scale_out;
mod slow_link;
mod snapshot_damage;
mod store_guarantees;
mod tunnels;
