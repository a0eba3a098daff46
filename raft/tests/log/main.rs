//! Tests of the log: the contents of its files, the effect of damage to them, and its system calls.

mod common;
#[path = "../common/folder.rs"]
mod folder;

mod damage;
mod golden;
mod memory;
mod syscalls;
mod writes;
