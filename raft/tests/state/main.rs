//! Tests of the state machine, and of its state on disk.

mod disk;
#[path = "../common/folder.rs"]
mod folder;
mod script;
#[path = "../common/size.rs"]
mod size;

mod churn;
mod conformance;
mod damage;
mod memory;
mod model;
mod promises;
mod scripts;
