//! Helpers that run the built `moim` binary, or a test in a subprocess.

use std::{
    process::{Command, Output, Stdio},
    time::{Duration, Instant},
};

pub fn moim_command(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_moim"));
    command.args(args).stdin(Stdio::null());
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MOIM_")) {
        command.env_remove(name);
    }
    command
}

/// Runs a command until it exits, and returns its exit code and standard error.
pub fn run_for_exit_code_and_stderr(mut command: Command) -> (Option<i32>, String) {
    let Output { status, stderr, .. } = command.output().expect("the binary runs");
    (status.code(), String::from_utf8_lossy(&stderr).into_owned())
}

/// Reruns a test in a subprocess, for tests that measure or modify their process. Returns true in the parent, and false
/// in the subprocess, which does the work.
pub fn rerun_in_subprocess(test: &str) -> bool {
    const TEST_SUBPROCESS_ENV_VAR: &str = "MOIM_TEST_APART";
    if std::env::var_os(TEST_SUBPROCESS_ENV_VAR).is_some() {
        return false;
    }
    let mut command = Command::new(std::env::current_exe().expect("a program"));
    command.args(["--exact", test, "--nocapture"]).env(TEST_SUBPROCESS_ENV_VAR, "1").stdin(Stdio::null());
    let Output { status, stdout, stderr } = command.output().expect("the test program runs");
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    // libtest also succeeds if the name matches no test.
    assert!(String::from_utf8_lossy(&stdout).contains(" 1 passed;"), "there is no test {test}");
    true
}

/// Polls `holds` until it returns true. Returns false if `seconds` pass first.
pub fn becomes_true_within(seconds: u64, mut holds: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    loop {
        if holds() {
            return true;
        }
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
