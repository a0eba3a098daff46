//! Tests of the built `moim` binary: its commands, and its nodes as an operator sees them.

#[path = "../harness/mod.rs"]
mod harness;

mod cli;
mod cli_help;
mod full_disk;
mod layers;
mod reference_pages;
mod rolling_restart;
mod serve;
mod source_conventions;
mod user_file_formats;
