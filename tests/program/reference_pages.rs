//! The reference pages are complete: the settings, and the words and alerts of the troubleshooting page.

use std::{collections::BTreeSet, env, fs};

use moim::config::keys::{FULL_KEYS, FullKey};

const SETTINGS_PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/deploy/settings.md");
const GENERATED_MARKER: &str =
    "<!-- Generated from src/config/keys.rs: MOIM_GOLDEN=write cargo test --test program reference_pages -->\n";
const TROUBLESHOOTING_PAGE: &str = include_str!("../../scripts/deploy/troubleshooting.md");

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
    let page = fs::read_to_string(SETTINGS_PAGE).expect("the page");
    let (introduction, tables) = page.split_once(GENERATED_MARKER).expect("the marker");
    if env::var("MOIM_GOLDEN").is_ok_and(|mode| mode == "write") {
        return fs::write(SETTINGS_PAGE, [introduction, GENERATED_MARKER, &settings_tables()].concat())
            .expect("written");
    }
    assert!(tables == settings_tables(), "settings.md is out of date: {GENERATED_MARKER}");
}

/// Each word of `text` that follows one of the prefixes.
fn words_after<'a>(text: &'a str, prefixes: &[&str]) -> BTreeSet<&'a str> {
    let rests = prefixes.iter().flat_map(|prefix| text.split(*prefix).skip(1));
    rests.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect()
}

/// First column of the table under a heading of the troubleshooting page.
fn explained_under(heading: &str) -> BTreeSet<&'static str> {
    let section = TROUBLESHOOTING_PAGE.split("\n## ").find(|section| section.starts_with(heading)).expect(heading);
    words_after(section, &["\n| `"])
}

#[test]
fn each_word_of_readyz_is_explained() {
    let source: String = include_str!("../../src/observe/health.rs").split_whitespace().collect();
    assert_eq!(explained_under("A node is not ready"), words_after(&source, &["add(\"", "word:\"", "_WORD:&str=\""]));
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
