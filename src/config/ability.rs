//! Abilities: parts of the chat that an operator switches on (setting `can`).
//!
//! Most are off by default, because a program of an earlier version may rely on messages that never change, and on users who
//! cannot write to strangers.

use std::{fmt, str::FromStr};

/// A part of the chat that clients may use if [`Config::can`](super::Config::can) lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ability {
    /// Authors edit their messages.
    Edit,
    /// Authors delete their messages.
    Delete,
    /// Members react to messages.
    React,
    /// Members mark messages as read.
    Read,
    /// Users write to each other, and block each other.
    Direct,
}

impl Ability {
    pub const ALL: [Self; 5] = [Self::Edit, Self::Delete, Self::React, Self::Read, Self::Direct];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Edit => "edit",
            Self::Delete => "delete",
            Self::React => "react",
            Self::Read => "read",
            Self::Direct => "direct",
        }
    }
}

impl fmt::Display for Ability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Ability {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|ability| ability.as_str().eq_ignore_ascii_case(text));
        found.ok_or_else(|| {
            let all = Self::ALL.map(Self::as_str).join(", ");
            format!("\"{text}\" is nothing that clients can do; choose some of {all}, or write none")
        })
    }
}
