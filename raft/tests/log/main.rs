//! Tests of the log: the contents of its files, the effect of damage to them, and its system calls.

mod log_test_rig;
#[path = "../common/temp_directory.rs"]
mod temp_directory;

mod damage;
mod entry_cache;
mod golden;
mod syscalls;
mod writes;
