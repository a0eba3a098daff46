//! Build script: adds the commit to the version of an optimised build, so that operators see which build each node runs.
//!
//! `MOIM_COMMIT` names it where git cannot, for example in a container. Other builds leave it out, because they would have to
//! be compiled again after each commit.

use std::{env, process::Command};

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    println!("cargo::rerun-if-env-changed=MOIM_COMMIT");
    let named = env::var("MOIM_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_optimised = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = named.or_else(|| is_optimised.then(current_commit).flatten());
    println!("cargo::rustc-env=BUILD_METADATA={}", commit.map(|commit| format!("+{commit}")).unwrap_or_default());
}

fn current_commit() -> Option<String> {
    // This file grows with each commit and each checkout.
    println!("cargo::rerun-if-changed={}", git_output(&["rev-parse", "--git-path", "logs/HEAD"])?);
    git_output(&["rev-parse", "--short", "HEAD"])
}

/// Output of a git command. `None` without git, or outside of a repository.
fn git_output(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
