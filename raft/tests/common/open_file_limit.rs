//! Raises the open file limit of each test program that includes this module. A store keeps about 90 files open, so a
//! few concurrent clusters exceed the usual limit of 1,024.
//!
//! If the hard limit is low too, each test runs in its own process. Fewer threads would not be enough, because files
//! accumulate: a store that has failed, as many tests intend, keeps them open until its process ends.

#[path = "process_per_test.rs"]
mod process_per_test;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The highest soft limit that macOS always accepts.
const MACOS_OPEN_MAX: u64 = 10_240;
/// The lowest open file limit at which all tests of a program can share one process.
const SHARED_PROCESS_FILES_MIN: u64 = 20_000;

/// The loader calls the functions in this section before `main`. libtest has no setup hook.
#[used]
#[cfg_attr(target_os = "macos", unsafe(link_section = "__DATA,__mod_init_func"))]
#[cfg_attr(not(target_os = "macos"), unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = before_main;

extern "C" fn before_main() {
    raise_open_file_limit();
    if getrlimit(Resource::Nofile).current.is_some_and(|limit| limit < SHARED_PROCESS_FILES_MIN)
        && let Some(exit_code) = process_per_test::run().expect("the test program can start itself")
    {
        std::process::exit(exit_code);
    }
}

fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum.or(Some(MACOS_OPEN_MAX));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        eprintln!("cannot raise the open file limit: {error}");
    }
}
