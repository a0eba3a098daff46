//! Checks that the manual's reference pages list every setting, command, exit code, readiness reason and alert.

use std::{collections::BTreeSet, env, fs};

use moim::config::keys::{FULL_KEYS, FullKey};

use crate::harness::binary::moim_command;

const SETTINGS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/docs/reference/settings.md");
const SETTINGS_MARKER: &str =
    "<!-- Generated from src/config/keys.rs: MOIM_GOLDEN=write cargo test --test program reference_pages -->\n";
const COMMANDS_PAGE: &str = include_str!("../../src/docs/reference/commands.md");
const TROUBLESHOOTING_PAGE: &str = include_str!("../../src/docs/operate/troubleshooting.md");

/// Commands that `moim --help` leaves out.
const HIDDEN_COMMANDS: [&str; 1] = ["probe"];

fn setting_row(key: &FullKey) -> String {
    let (help, default) = match key.help.split_once(" [default: ") {
        Some((help, default)) => (help, default.trim_end_matches(']').to_owned()),
        None if key.default.is_empty() => (key.help, "unset".to_owned()),
        None => (key.help, format!("`{}`", key.default)),
    };
    let effect = format!("{:?}", key.open_connections()).to_lowercase();
    format!("| `{}` | `{}` | {default} | {effect} | {help} |\n", key.name, key.kind.replace('|', "\\|"))
}

fn settings_tables() -> String {
    let section = |key: &FullKey| key.name.split_once('.').map(|(section, _)| section);
    let table = |keys: &[FullKey]| {
        let heading = section(&keys[0]).map_or("Main settings".to_owned(), |section| format!("`[{section}]`"));
        let rows: String = keys.iter().map(setting_row).collect();
        format!(
            "\n## {heading}\n\n| setting | value | default | open connections | meaning |\n| --- | --- | --- | --- | --- |\n{rows}"
        )
    };
    FULL_KEYS.chunk_by(|a, b| section(a) == section(b)).map(table).collect()
}

/// With `MOIM_GOLDEN=write`, this rewrites the tables instead of comparing them.
#[test]
fn settings_page_is_generated_from_the_table_of_keys() {
    let page = fs::read_to_string(SETTINGS_PAGE).expect("the page");
    let (introduction, tables) = page.split_once(SETTINGS_MARKER).expect("the marker");
    let generated = settings_tables();
    if env::var("MOIM_GOLDEN").is_ok_and(|mode| mode == "write") {
        return fs::write(SETTINGS_PAGE, [introduction, SETTINGS_MARKER, &generated].concat()).expect("written");
    }
    assert!(tables == generated, "{SETTINGS_PAGE} is out of date: {SETTINGS_MARKER}");
}

#[test]
fn commands_page_lists_every_command() {
    let output = moim_command(&["--help"]).env("NO_COLOR", "1").output().expect("it runs");
    let help = String::from_utf8(output.stdout).expect("text");
    let list = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // Continuation lines are indented further, so their first word is empty here.
    let names = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let commands: BTreeSet<_> = names.filter(|name| !["", "help"].contains(name)).chain(HIDDEN_COMMANDS).collect();
    let listed =
        COMMANDS_PAGE.lines().filter_map(|line| line.strip_prefix("| [`moim ").or(line.strip_prefix("| `moim ")));
    assert_eq!(listed.filter_map(|row| row.split('`').next()).collect::<BTreeSet<_>>(), commands);
}

/// Returns each word in `text` that follows one of the prefixes.
fn words_after<'a>(text: &'a str, prefixes: &[&str]) -> BTreeSet<&'a str> {
    let rests = prefixes.iter().flat_map(|prefix| text.split(*prefix).skip(1));
    rests.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect()
}

/// Returns the first column of the tables under a heading.
fn explained_under(page: &'static str, heading: &str) -> BTreeSet<&'static str> {
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).expect(heading);
    words_after(section, &["\n| `", "\n| [`"])
}

#[test]
fn each_word_of_readyz_is_explained() {
    // Finds the words in match arms such as `Self::Stopping => "stopping"`, after removing their whitespace.
    let lines = include_str!("../../src/observe/health/decision.rs").lines();
    let source: String = lines.filter(|line| line.contains("Self::")).flat_map(str::split_whitespace).collect();
    assert_eq!(explained_under(TROUBLESHOOTING_PAGE, "A node is not ready"), words_after(&source, &["=>\""]));
}

#[test]
fn each_alert_is_explained() {
    let rules = include_str!("../../scripts/deploy/moim-alerts.yml");
    assert_eq!(explained_under(TROUBLESHOOTING_PAGE, "Alerts"), words_after(rules, &["- alert: "]));
}

#[test]
fn each_exit_code_is_explained() {
    let mut lines = include_str!("../../src/cli.rs").lines();
    let help = lines.find(|line| line.starts_with("Exit codes")).expect("the help has them");
    assert_eq!(explained_under(COMMANDS_PAGE, "Exit codes"), words_after(help, &[": ", ", "]));
}
