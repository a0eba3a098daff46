//! The reference pages are complete: the settings, the commands, and the words and alerts of the troubleshooting page.

use std::{collections::BTreeSet, env, fs};

use moim::config::keys::{FULL_KEYS, FullKey};

use crate::harness::binary::moim_command;

const SETTINGS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/docs/reference/settings.md");
const SETTINGS_MARKER: &str =
    "<!-- Generated from src/config/keys.rs: MOIM_GOLDEN=write cargo test --test program reference_pages -->\n";
const COMMANDS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/docs/reference/commands.md");
const COMMANDS_MARKER: &str =
    "<!-- Generated from the program's help: MOIM_GOLDEN=write cargo test --test program reference_pages -->\n";
const TROUBLESHOOTING_PAGE: &str = include_str!("../../src/docs/operate/troubleshooting.md");

/// Commands with a flag for each setting. Their long help would repeat the page of settings.
const COMMANDS_WITH_SETTINGS: [&str; 3] = ["serve", "config check", "config show"];

/// Checks that a page ends with `generated` after its marker. With `MOIM_GOLDEN=write`, writes that part instead.
fn check_generated_part(path: &str, marker: &str, generated: &str) {
    let page = fs::read_to_string(path).expect("the page");
    let (introduction, present) = page.split_once(marker).expect("the marker");
    if env::var("MOIM_GOLDEN").is_ok_and(|mode| mode == "write") {
        return fs::write(path, [introduction, marker, generated].concat()).expect("written");
    }
    assert!(present == generated, "{path} is out of date: {marker}");
}

fn setting_row(key: &FullKey) -> String {
    let (help, default) = match key.help.split_once(" [default: ") {
        Some((help, default)) => (help, default.trim_end_matches(']').to_owned()),
        None if key.default.is_empty() => (key.help, "not set".to_owned()),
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

#[test]
fn settings_page_is_generated_from_the_table_of_keys() {
    check_generated_part(SETTINGS_PAGE, SETTINGS_MARKER, &settings_tables());
}

/// The help of a command such as `node add`. It is the same in every environment.
fn help(command: &str, flag: &str) -> String {
    let args: Vec<&str> = command.split_whitespace().chain([flag]).collect();
    let output = moim_command(&args).env("COLUMNS", "100").env("NO_COLOR", "1").output().expect("it runs");
    assert!(output.status.success(), "moim {command} {flag}");
    String::from_utf8(output.stdout).expect("text").lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// The names in the list "Commands:" of a help.
fn subcommands(help: &str) -> Vec<&str> {
    let list = help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // The further lines of a description are indented more, so their first word is empty here.
    let names = list.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !["", "help"].contains(name)).collect()
}

/// The section of a command, followed by the sections of its subcommands.
fn command_sections(command: &str) -> String {
    let has_settings = COMMANDS_WITH_SETTINGS.contains(&command);
    let text = help(command, if has_settings { "-h" } else { "--help" });
    let level = if command.contains(' ') { "###" } else { "##" };
    let mut sections = format!("\n{level} `moim {command}`\n\n```text\n{text}```\n");
    if has_settings {
        sections += "\nThis command has a flag for each [setting](settings.md).\n";
    }
    sections.extend(subcommands(&text).iter().map(|name| command_sections(&format!("{command} {name}"))));
    sections
}

#[test]
fn commands_page_is_generated_from_the_help() {
    let main_help = help("", "--help");
    let commands = subcommands(&main_help);
    assert!(commands.contains(&"serve"), "{main_help}");
    let sections: String = commands.iter().copied().map(command_sections).collect();
    check_generated_part(COMMANDS_PAGE, COMMANDS_MARKER, &sections);

    let page = fs::read_to_string(COMMANDS_PAGE).expect("the page");
    for command in commands {
        assert!(page.contains(&format!("\n| [`moim {command}`](")), "the table of commands lacks {command}");
    }
}

/// Each word of `text` that follows one of the prefixes.
fn words_after<'a>(text: &'a str, prefixes: &[&str]) -> BTreeSet<&'a str> {
    let rests = prefixes.iter().flat_map(|prefix| text.split(*prefix).skip(1));
    rests.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect()
}

/// First column of the tables under a heading of the troubleshooting page.
fn explained_under(heading: &str) -> BTreeSet<&'static str> {
    let section = TROUBLESHOOTING_PAGE.split("\n## ").find(|section| section.starts_with(heading)).expect(heading);
    words_after(section, &["\n| `", "\n| [`"])
}

#[test]
fn each_word_of_readyz_is_explained() {
    let lines = include_str!("../../src/observe/health/decision.rs").lines();
    let source: String = lines.filter(|line| line.contains("Self::")).flat_map(str::split_whitespace).collect();
    assert_eq!(explained_under("A node is not ready"), words_after(&source, &["=>\""]));
}

#[test]
fn each_alert_is_explained() {
    let rules = include_str!("../../scripts/deploy/moim-alerts.yml");
    assert_eq!(explained_under("Alerts"), words_after(rules, &["- alert: "]));
}

#[test]
fn each_exit_code_is_explained() {
    let mut lines = include_str!("../../src/bin/moim/cli/mod.rs").lines();
    let help = lines.find(|line| line.starts_with("Exit codes")).expect("the help has them");
    assert_eq!(explained_under("Exit codes"), words_after(help, &[": ", ", "]));
}
