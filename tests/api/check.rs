//! Compares the public API of both crates with the lists in this directory. `scripts/api.sh` runs this and describes
//! its modes.
//!
//! `released.txt` lists the signatures that releases have promised. No mode removes one, so an update cannot hide a
//! breaking change. `unreleased.txt` lists the rest.

mod signatures;

use std::{collections::BTreeSet, env, error::Error, fs, process::ExitCode};

use signatures::Api;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const RELEASED: &str = "tests/api/released.txt";
const UNRELEASED: &str = "tests/api/unreleased.txt";
/// Signatures that mention this module are never released.
const INTERNAL_MODULE: &str = "moim_raft::internal";

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let (mode, json_files) = arguments.split_first().ok_or("run scripts/api.sh instead")?;
    let api = Api::read(json_files)?;
    let current = api.signatures();
    let released = read_list(RELEASED, &api)?;
    let listed_unreleased = read_list(UNRELEASED, &api)?;
    let unreleased = &current - &released;
    let broken = &released - &current;

    print_section("Added", '+', &(&unreleased - &listed_unreleased));
    print_section("Removed before a release", '-', &(&listed_unreleased - &unreleased));
    print_section("Released, but changed or removed", '-', &broken);
    if !broken.is_empty() {
        return Err("this breaks programs written for a release; see src/docs/develop/compatibility.md".into());
    }
    match mode.as_str() {
        "update" => write_list(UNRELEASED, &unreleased),
        _ if unreleased != listed_unreleased => {
            Err("the public API has changed; make new items private, or run scripts/api.sh update".into())
        }
        "release" => {
            let (internal, promised) = current.into_iter().partition(|line| line.contains(INTERNAL_MODULE));
            write_list(RELEASED, &promised)?;
            write_list(UNRELEASED, &internal)
        }
        _ => {
            println!(
                "{} released signatures are unchanged; {UNRELEASED} has {} more",
                released.len(),
                listed_unreleased.len()
            );
            Ok(())
        }
    }
}

fn read_list(file: &str, api: &Api) -> Result<BTreeSet<String>> {
    let text = fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    Ok(text.lines().map(|line| api.with_canonical_paths(line)).collect())
}

fn write_list(file: &str, lines: &BTreeSet<String>) -> Result<()> {
    let text: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
    Ok(fs::write(file, text)?)
}

fn print_section(title: &str, sign: char, lines: &BTreeSet<String>) {
    if !lines.is_empty() {
        println!("{title}:");
    }
    for line in lines {
        println!("{sign} {line}");
    }
}
