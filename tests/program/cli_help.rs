//! Tests how the CLI guides a newcomer: help screens, tips, warnings and completions.

use std::process::Command;

use moim::config::keys::FULL_KEYS;

use crate::harness::binary::moim_command;

/// Returns a command's stdout and stderr, joined into one line.
fn printed(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn moim(args: &[&str]) -> String {
    printed(&mut moim_command(args))
}

#[test]
fn first_example_is_moim_dev() {
    assert!(moim(&["--help"]).contains("Examples: moim dev"));
}

#[test]
fn short_help_is_short_and_long_help_has_every_setting() {
    let short = String::from_utf8(moim_command(&["serve", "-h"]).output().expect("it runs").stdout).expect("text");
    assert!(!short.contains("--limits-text") && short.contains("--auth") && short.contains("'--help'"), "{short}");
    let long = moim(&["serve", "--help"]);
    FULL_KEYS.iter().for_each(|key| assert!(long.contains(&format!("--{} ", key.flag())), "{}", key.name));
}

#[test]
fn words_of_other_servers_get_a_tip() {
    for (args, tip) in [
        (&["start"][..], "'moim dev'"),
        (&["stop"], "SIGTERM"),
        (&["serve", "--port", "1"], "'--client'"),
        (&["dev", "--auth", "jwt"], "MOIM_AUTH"),
        (&["dev", "--auth=jwt"], "MOIM_AUTH"),
        (&["dev", "--client", "4000"], "chooses client itself"),
    ] {
        let text = moim(args);
        assert!(text.contains(tip) && !text.contains("similar"), "{text}");
    }
}

#[test]
fn dev_names_variables_instead_of_flags_that_it_lacks() {
    let text = printed(moim_command(&["dev"]).env("MOIM_AUTH", "jwt"));
    assert!(text.contains("MOIM_JWT_KEYS") && !text.contains("--"), "{text}");
}

#[test]
fn boolean_flag_needs_no_value() {
    let shown = moim(&["config", "show", "--jwt-guests", "--jwt-plain-http", "false"]);
    assert!(shown.contains("jwt.guests true --") && shown.contains("jwt.plain-http false --"), "{shown}");
}

#[test]
fn configuration_file_that_was_not_read_is_named() {
    let directory = tempfile::tempdir().expect("a directory");
    let is_named =
        |args: &[&str]| printed(moim_command(args).current_dir(&directory)).contains("add --config moim.toml");
    let commands = [&["config", "check", "--auth", "open"][..], &["config", "check"], &["config", "show"], &["serve"]];
    assert_eq!(commands.map(is_named), [false; 4]);
    std::fs::write(directory.path().join("moim.toml"), "auth = \"open\"").expect("written");
    assert_eq!(commands.map(is_named), [true; 4]);
    let checked = printed(moim_command(&["config", "check", "-c", "moim.toml"]).current_dir(&directory));
    assert!(checked.starts_with("The configuration is valid. Users: anybody can connect"), "{checked}");
}

#[test]
fn bash_completes_values() {
    // Loads the completions of the binary (`$0`), and prints what they offer for the last of the arguments.
    const COMPLETE: &str = r#"source <("$0" completions bash); COMP_WORDS=(moim "$@"); COMP_CWORD=$#
        _moim moim "${COMP_WORDS[$#]}" "${COMP_WORDS[$#-1]}" 2>/dev/null; echo "${COMPREPLY[@]}""#;
    for (line, expected) in [
        ("serve --auth ", "open jwt hook"),
        ("serve --can d", "delete direct"),
        ("config check --log-format ", "text json"),
        ("token admin --role o", "operate"),
        ("events --type mes", "message"),
        ("serve --config Cargo.t", "Cargo.toml"),
    ] {
        let mut bash = Command::new("bash");
        bash.args(["-c", COMPLETE, env!("CARGO_BIN_EXE_moim")]).args(line.split(' '));
        assert_eq!(printed(&mut bash), expected, "{line}");
    }
}
