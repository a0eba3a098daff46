//! Reads the arguments of a golden script's command.

use std::{iter, str::FromStr};

use goldenscript::{ArgumentConsumer, Command};

pub fn positional_arguments(command: &Command) -> Vec<&str> {
    let mut args = command.consume_args();
    iter::from_fn(|| args.next_pos()).collect()
}

/// Removes the argument `key=value`, and parses its value.
pub fn take_parsed<T: FromStr>(args: &mut ArgumentConsumer<'_>, key: &str) -> Result<Option<T>, T::Err> {
    args.take_key(key).map(str::parse).transpose()
}
