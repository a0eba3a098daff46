//! `moim completions`: generates a shell script that completes commands, flags and their values.

use clap::{Arg, Command, ValueHint, builder::PossibleValuesParser};
use clap_complete::Shell;
use moim_raft::command::cluster_event_types;

use crate::Ability;

/// Generates the script in memory, because `clap_complete` panics on write errors.
pub fn completion_script(shell: Shell, command: Command) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_value_hints(command), "moim", &mut script);
    script
}

fn with_value_hints(command: Command) -> Command {
    command.mut_args(with_value_hint).mut_subcommands(with_value_hints)
}

/// Derives a flag's completions from its placeholder in the help. Only this copy of the command gets lists of possible
/// values, because the real parsers accept more and have better errors.
fn with_value_hint(arg: Arg) -> Arg {
    if arg.is_positional() || !arg.get_action().takes_values() {
        return arg;
    }
    let placeholder = arg.get_value_names().and_then(<[_]>::first).map(ToString::to_string).unwrap_or_default();
    let words: Vec<&str> = match placeholder.trim_end_matches(",…") {
        "ABILITY" => Ability::ALL.map(Ability::as_str).into_iter().chain(["all", "none"]).collect(),
        "TYPE" => cluster_event_types(),
        "FILTER" => vec!["error", "warn", "info", "debug", "trace"],
        choices if choices.contains('|') => choices.split('|').collect(),
        "FILE" => return arg.value_hint(ValueHint::FilePath),
        "DIR" => return arg.value_hint(ValueHint::DirPath),
        _ => return arg.value_hint(ValueHint::Other),
    };
    arg.value_parser(PossibleValuesParser::new(words.into_iter().map(str::to_owned)))
}
