//! Raises the open file limit of each test binary that includes this module. A store keeps about 90 files open, so a
//! few concurrent clusters exceed the usual limit of 1,024.
//!
//! If the hard limit is also low, each test runs in its own process. Fewer threads would not help, because many tests
//! make a store fail, and a failed store keeps its files open until the process exits.

#[path = "process_per_test.rs"]
mod process_per_test;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The highest soft limit that macOS always accepts.
const MACOS_OPEN_MAX: u64 = 10_240;
/// Below this limit, a binary's tests cannot share one process.
const SHARED_PROCESS_FILES_MIN: u64 = 20_000;

/// libtest has no setup hook, but the loader calls the functions in this section before `main`.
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
    // `None` means unlimited, which macOS rejects as a soft limit.
    let current = Some(maximum.unwrap_or(MACOS_OPEN_MAX));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        eprintln!("cannot raise the open file limit: {error}");
    }
}
