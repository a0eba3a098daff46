//! Tests of the state machine, and of its state on disk.

mod disk_state;
mod script_runner;
#[path = "../common/temp_folder.rs"]
mod temp_folder;
#[path = "../common/test_size.rs"]
mod test_size;

mod churn;
mod conformance;
mod damage;
mod memory;
mod model;
mod promises;
mod scripts;
