//! Build script: lists the files of the npm package and determines the Git commit.
//!
//! Release builds include the commit in their version, so that operators can see which build each node runs. Set
//! `MOIM_COMMIT` where git is unavailable, for example in a container. Other builds omit the commit to avoid
//! recompiling after each one.

use std::{collections::BTreeMap, env, fs, io, path::Path, process::Command};

const NPM_PACKAGE_DIRECTORY: &str = "src/workers/npm";
const NPM_EXCLUDED_NAMES: [&str; 2] = ["jsconfig.json", "node_modules"];
const LICENSE_FILES: [&str; 2] = ["LICENSE-APACHE", "LICENSE-MIT"];
/// These go from `src/chat/` into the package's `esm/`, where TypeScript takes `moim.d.ts` for an ES module.
const CLIENT_MODULE_FILES: [&str; 3] = ["moim-client.mjs", "moim-client.d.mts", "moim.d.ts"];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=src/build.rs");
    println!("cargo::rerun-if-env-changed=MOIM_COMMIT");
    let mut commit = env::var("MOIM_COMMIT").ok().filter(|commit| !commit.is_empty());
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if commit.is_none() && is_release {
        commit = current_commit();
    }
    println!("cargo::rustc-env=BUILD_METADATA={}", commit.map(|commit| format!("+{commit}")).unwrap_or_default());
    if env::var_os("CARGO_FEATURE_CLI").is_some() { write_npm_file_list() } else { Ok(()) }
}

/// Writes the expression that `src/cli/npm_package.rs` includes.
fn write_npm_file_list() -> io::Result<()> {
    println!("cargo::rerun-if-changed={NPM_PACKAGE_DIRECTORY}");
    let mut files = BTreeMap::from(LICENSE_FILES.map(|name| (name.to_owned(), name.to_owned())));
    files.extend(CLIENT_MODULE_FILES.map(|name| (format!("esm/{name}"), format!("src/chat/{name}"))));
    find_npm_files("", &mut files)?;
    let row = |(path, source)| {
        format!(r#"({path:?}, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/", {source:?}))),"#)
    };
    let rows: String = files.iter().map(row).collect();
    let directory = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&directory).join("npm_package_files.rs"), format!("&[{rows}]"))
}

/// Maps each file's path in the package to its path in the repository. Skips hidden files, such as an editor's.
fn find_npm_files(prefix: &str, files: &mut BTreeMap<String, String>) -> io::Result<()> {
    for entry in fs::read_dir(format!("{NPM_PACKAGE_DIRECTORY}/{prefix}"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || NPM_EXCLUDED_NAMES.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            find_npm_files(&format!("{prefix}{name}/"), files)?;
        } else {
            files.insert(format!("{prefix}{name}"), format!("{NPM_PACKAGE_DIRECTORY}/{prefix}{name}"));
        }
    }
    Ok(())
}

fn current_commit() -> Option<String> {
    // Git appends to this file on every commit and checkout.
    println!("cargo::rerun-if-changed={}", git_output(&["rev-parse", "--git-path", "logs/HEAD"])?);
    git_output(&["rev-parse", "--short", "HEAD"])
}

/// Runs git and returns its output, or `None` if git is missing or this is not a repository.
fn git_output(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
