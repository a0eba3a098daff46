//! Runs a directory of golden scripts under the crate's `tests/scripts`.
//!
//! A script consists of blocks of commands, each followed by its expected output.
//! `UPDATE_GOLDENFILES=1 cargo test golden_scripts` updates that output; review the diff before committing it.

use std::{fs, path::Path};

pub fn run_golden_scripts<R: goldenscript::Runner>(directory: &str, runner: impl Fn() -> R) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(directory);
    let mut scripts: Vec<_> = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    scripts.sort();
    assert!(!scripts.is_empty());
    for script in scripts {
        goldenscript::run(&mut runner(), &script).unwrap_or_else(|e| panic!("{}: {e}", script.display()));
    }
}
