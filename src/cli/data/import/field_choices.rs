//! The `--keep` and `--drop` options. An extra field has no default, because members can read a stored one, and a raw
//! dump often contains addresses or tokens, while dropping it unasked would lose data.

use std::{collections::BTreeSet, ops::Bound};

use clap::Args;

use crate::cli::{
    CliError, pluralize, print_error, print_progress, shell_quote, terminal::output::is_unsafe_for_terminal,
};

/// How many undecided names one run lists. An object keyed by ids may have any number.
const LISTED_NAMES_MAX: usize = 500;
/// Only this many characters of a name are compared and printed.
const NAME_CHARS_MAX: usize = 200;

#[derive(Args, Default, PartialEq)]
pub struct ChoiceOptions {
    /// Store this extra field or column, which members can then read. Dots select a part, such as author.avatar
    #[arg(long, value_name = "NAME")]
    keep: Vec<String>,
    /// Leave out this extra field, column or part
    #[arg(long, value_name = "NAME")]
    drop: Vec<String>,
}

impl ChoiceOptions {
    pub fn check_conflicts(&self) -> Result<(), CliError> {
        let FieldChoices { kept, dropped, .. } = FieldChoices::new(self);
        let Some(name) = kept.intersection(&dropped).next() else { return Ok(()) };
        let [keep, drop] = [Choice::Keep, Choice::Drop].map(|choice| choice.option(name));
        Err(CliError::Usage(format!("{keep} contradicts {drop}; remove one of them")))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Keep,
    Drop,
}

impl Choice {
    /// Formats the option for a shell.
    fn option(self, name: &str) -> String {
        let flag = match self {
            Self::Keep => "--keep",
            Self::Drop => "--drop",
        };
        // As a separate word, such a name would be read as another option.
        let separator = if name.starts_with('-') { '=' } else { ' ' };
        format!("{flag}{separator}{}", shell_quote(name))
    }
}

/// The options, and how they compare with the file so far. All names are in the form of [`printable_name`].
pub struct FieldChoices {
    kept: BTreeSet<String>,
    dropped: BTreeSet<String>,
    /// Names in the options that the file has not contained yet.
    unmatched: BTreeSet<String>,
    undecided: BTreeSet<String>,
    has_more_undecided: bool,
}

impl FieldChoices {
    pub fn new(ChoiceOptions { keep, drop }: &ChoiceOptions) -> Self {
        let kept: BTreeSet<_> = keep.iter().map(|name| printable_name(name)).collect();
        let dropped: BTreeSet<_> = drop.iter().map(|name| printable_name(name)).collect();
        Self { unmatched: &kept | &dropped, kept, dropped, undecided: BTreeSet::new(), has_more_undecided: false }
    }

    /// Returns the choice for a name that occurs in the file.
    pub fn match_name(&mut self, name: &str) -> Option<Choice> {
        self.unmatched.remove(name);
        self.choice(name)
    }

    fn choice(&self, name: &str) -> Option<Choice> {
        if self.dropped.contains(name) { Some(Choice::Drop) } else { self.kept.contains(name).then_some(Choice::Keep) }
    }

    pub fn has_name_with_prefix(&self, prefix: &str) -> bool {
        let from_prefix = (Bound::Included(prefix), Bound::Unbounded);
        let mut next_names =
            [&self.kept, &self.dropped].into_iter().filter_map(|names| names.range::<str, _>(from_prefix).next());
        next_names.any(|name| name.starts_with(prefix))
    }

    pub fn add_undecided(&mut self, name: &str) {
        if self.undecided.len() < LISTED_NAMES_MAX {
            self.undecided.insert(name.to_owned());
        } else if !self.undecided.contains(name) {
            self.has_more_undecided = true;
        }
    }

    /// Fails if a name is undecided, or an option matched nothing. A misspelt `--drop` would otherwise leave its field
    /// inside a kept object.
    pub fn check_complete(&self) -> Result<(), CliError> {
        for name in &self.unmatched {
            if let Some(choice) = self.choice(name) {
                print_error(&format!("{} matches no extra field; correct or remove it", choice.option(name)));
            }
        }
        if !self.undecided.is_empty() {
            self.print_undecided();
        }
        if self.unmatched.is_empty() && self.undecided.is_empty() {
            Ok(())
        } else {
            Err(CliError::Usage("nothing was imported".to_owned()))
        }
    }

    fn print_undecided(&self) {
        let fields = pluralize(self.undecided.len() as u64, "extra field");
        print_error(&format!("keep or drop {fields} by name; members can read all parts of a field that you keep:"));
        for choice in [Choice::Drop, Choice::Keep] {
            let options: Vec<_> = self.undecided.iter().map(|name| choice.option(name)).collect();
            // Unlike an error, this line is never wrapped, so it can be pasted.
            print_progress(&format!("  {}", options.join(" ")));
        }
        if self.has_more_undecided {
            print_error("there are more, which the next run lists; an object's name decides for all its parts");
        }
    }
}

/// Shortens a name and escapes its control characters, so that it can be printed and passed back as an option.
pub fn printable_name(name: &str) -> String {
    let mut printable = String::new();
    for c in name.chars().take(NAME_CHARS_MAX) {
        if is_unsafe_for_terminal(c) {
            printable.extend(c.escape_default());
        } else {
            printable.push(c);
        }
    }
    if let Some((end, _)) = printable.char_indices().nth(NAME_CHARS_MAX) {
        printable.truncate(end);
    }
    printable
}
