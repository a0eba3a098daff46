//! Tests of the state machine, and of its state on disk.

mod disk_state_fixture;
mod script_runner;
#[path = "../common/temp_folder.rs"]
mod temp_folder;
#[path = "../common/test_size.rs"]
mod test_size;

mod damage;
mod golden_scripts;
mod memory;
mod model;
mod openraft_suite;
mod promises;
mod sled_leaf_churn;
