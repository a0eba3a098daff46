//! Tests of the state machine, and of its state on disk.

mod disk_state_fixture;
#[path = "../common/open_file_limit.rs"]
mod open_file_limit;
#[path = "../common/script_directory.rs"]
mod script_directory;
mod script_runner;
#[path = "../common/session_status.rs"]
mod session_status;
#[path = "../common/temp_directory.rs"]
mod temp_directory;
#[path = "../common/nightly_test_sizes.rs"]
mod test_size;

mod golden_scripts;
mod invariants;
mod model;
mod openraft_suite;
mod sled_file_damage;
mod sled_leaf_churn;
mod sled_memory_use;
mod sled_switch;
mod snapshot_memory_use;
