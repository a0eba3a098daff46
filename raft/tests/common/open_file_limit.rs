//! Raises the open file limit of each test program that includes this module. A store keeps about 90 files open, so a
//! few concurrent clusters exceed the usual limit of 1,024.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The highest soft limit that macOS always accepts.
const MACOS_OPEN_MAX: u64 = 10_240;

/// The loader calls the functions in this section before `main`. libtest has no setup hook.
#[used]
#[cfg_attr(target_os = "macos", unsafe(link_section = "__DATA,__mod_init_func"))]
#[cfg_attr(not(target_os = "macos"), unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = raise_open_file_limit;

extern "C" fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum.or(Some(MACOS_OPEN_MAX));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        eprintln!("cannot raise the open file limit: {error}");
    }
}
