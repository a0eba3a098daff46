//! Tests of the log: the contents of its files, the effect of damage to them, and its system calls.

mod common;
#[path = "../common/temp_folder.rs"]
mod temp_folder;

mod damage;
mod golden;
mod memory;
mod syscalls;
mod writes;
