//! Runs a directory of golden scripts, below the crate's `tests/scripts`.
//!
//! A script is a list of commands. Each block is followed by its output. `UPDATE_GOLDENFILES=1 cargo
//! test golden_scripts` writes the current output; read the difference before you commit it.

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
