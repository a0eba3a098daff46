//! The table of events that clients send. Name lookup, the checks of rights, abilities and levels, the names that
//! cannot be relayed, and the examples in refusals are all derived from it.

use std::{fmt, str::FromStr};

use moim_raft::{
    access::Action,
    level::{self, Level},
};

/// Generates [`EventKind`] from the table, so that every kind has a row.
macro_rules! client_events {
    ($($(#[$doc:meta])* $kind:ident => $spec:expr,)*) => {
        /// The kind of a client's event.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum EventKind {
            $($(#[$doc])* $kind,)*
        }

        impl EventKind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// This kind's row in the table.
            pub const fn spec(self) -> EventSpec {
                match self {
                    $(Self::$kind => $spec,)*
                }
            }
        }
    };
}

client_events! {
    Join => always_on_event_spec("join", Some(Action::Join), r#""lobby""#),
    Leave => always_on_event_spec("leave", Some(Action::Leave), r#""lobby""#),
    Message => always_on_event_spec("message", Some(Action::Send), r#"{ room: "lobby", text: "hello" }"#),
    Typing => always_on_event_spec("typing", Some(Action::Write), r#"{ room: "lobby" }"#),
    Rooms => always_on_event_spec("rooms", None, ""),
    Users => always_on_event_spec("users", Some(Action::Read), r#""lobby""#),
    History => always_on_event_spec("history", Some(Action::Read), r#"{ room: "lobby", limit: 50 }"#),
    Token => always_on_event_spec("moim:token", None, r#"{ token: "…" }"#),

    Edit => optional_event_spec("edit", Some(Action::Write), Ability::Edit, level::EDITS,
        r#"{ room: "lobby", id: "000000000mk", text: "hello" }"#),
    Delete => optional_event_spec("delete", Some(Action::Delete), Ability::Delete, level::DELETIONS,
        r#"{ room: "lobby", id: "000000000mk" }"#),
    React => optional_event_spec("react", Some(Action::Write), Ability::React, level::REACTIONS,
        r#"{ room: "lobby", id: "000000000mk", emoji: "👍" }"#),
    Read => optional_event_spec("read", Some(Action::Read), Ability::Read, level::READ_MARKS,
        r#"{ room: "lobby", id: "000000000mk" }"#),
    Block => optional_event_spec("block", Some(Action::Contact), Ability::Direct, level::DIRECT_MESSAGES,
        r#"{ user: "mallory" }"#),
    Blocks => optional_event_spec("blocks", None, Ability::Direct, level::DIRECT_MESSAGES, ""),
    Receipts => optional_event_spec("receipts", Some(Action::Read), Ability::Receipts, level::RECEIPTS,
        r#"{ room: "lobby" }"#),
    Reactions => optional_event_spec("reactions", Some(Action::Read), Ability::Receipts, level::RECEIPTS,
        r#"{ room: "lobby", id: "000000000mk" }"#),

    DirectMessage => direct_event_spec("message", Some(Action::Contact), r#"{ to: "bob", text: "hello" }"#),
    DirectHistory => direct_event_spec("history", None, r#"{ to: "bob", limit: 50 }"#),

    /// Any event listed in the `relay` setting. The operator chooses the names, so this row has none.
    Relayed => always_on_event_spec("", Some(Action::Write), r#"{ room: "lobby" }"#),
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct EventSpec {
    pub name: &'static str,
    /// True if the row applies to a payload with `to` and without `room`.
    pub is_direct: bool,
    /// The action that the access rule must allow. `None` if every client may send the event.
    pub action: Option<Action>,
    /// The ability that the operator must enable.
    pub ability: Option<Ability>,
    /// The minimum cluster level.
    pub level: Level,
    /// True if the `relay` setting may list this name and then takes precedence. A cluster that relays the name thus
    /// keeps doing so after an upgrade gives the name a meaning.
    pub yields_to_relay: bool,
    /// A valid payload, as JavaScript. Empty if the event needs none.
    pub example: &'static str,
}

/// An event from the first release. New events must not use this, because some cluster may be relaying their name.
const fn always_on_event_spec(name: &'static str, action: Option<Action>, example: &'static str) -> EventSpec {
    EventSpec { name, is_direct: false, action, ability: None, level: level::BASE, yields_to_relay: false, example }
}

/// An event that an operator must enable.
const fn optional_event_spec(
    name: &'static str,
    action: Option<Action>,
    ability: Ability,
    level: Level,
    example: &'static str,
) -> EventSpec {
    EventSpec { name, is_direct: false, action, ability: Some(ability), level, yields_to_relay: true, example }
}

/// The variant of a first-release event that addresses a user instead of a room.
const fn direct_event_spec(name: &'static str, action: Option<Action>, example: &'static str) -> EventSpec {
    let row = optional_event_spec(name, action, Ability::Direct, level::DIRECT_MESSAGES, example);
    EventSpec { is_direct: true, yields_to_relay: false, ..row }
}

impl EventKind {
    /// The non-direct kind with this name, or `None` if the chat has no such event.
    pub fn named(name: &str) -> Option<Self> {
        let is_direct = false;
        Self::lookup(name, is_direct)
    }

    /// Classifies a client's event. `is_direct` means that its payload has `to` and no `room`. `relay` is the setting.
    pub fn classify(name: &str, is_direct: bool, relay: &[String]) -> Option<Self> {
        let kind = Self::lookup(name, is_direct).or_else(|| Self::named(name));
        let may_be_relayed = kind.is_none_or(|kind| kind.spec().yields_to_relay);
        let is_relayed = may_be_relayed && relay.iter().any(|relayed| relayed == name);
        if is_relayed { Some(Self::Relayed) } else { kind }
    }

    fn lookup(name: &str, is_direct: bool) -> Option<Self> {
        let matches = |spec: EventSpec| spec.name == name && spec.is_direct == is_direct;
        Self::ALL.iter().copied().find(|kind| *kind != Self::Relayed && matches(kind.spec()))
    }
}

/// A part of the chat that clients may use if [`Config::can`](crate::config::Config::can) lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ability {
    /// Authors can edit their messages.
    Edit,
    /// Authors can delete their messages.
    Delete,
    /// Members can react to messages.
    React,
    /// Members can mark messages as read.
    Read,
    /// Users can message and block each other.
    Direct,
    /// Members can see how far others have read, and who has reacted.
    Receipts,
}

impl Ability {
    pub const ALL: [Self; 6] = [Self::Edit, Self::Delete, Self::React, Self::Read, Self::Direct, Self::Receipts];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Edit => "edit",
            Self::Delete => "delete",
            Self::React => "react",
            Self::Read => "read",
            Self::Direct => "direct",
            Self::Receipts => "receipts",
        }
    }

    /// The names of the abilities in `can` that have a [usable event](Self::has_usable_event).
    pub(crate) fn usable_names(
        can: &[Self],
        relay: &[String],
        is_supported: impl Fn(Level) -> bool,
    ) -> Vec<&'static str> {
        let is_usable = |ability: &Self| can.contains(ability) && ability.has_usable_event(relay, &is_supported);
        Self::ALL.into_iter().filter(is_usable).map(Self::as_str).collect()
    }

    /// True if this ability has an event that is not relayed and whose level is supported.
    pub(crate) fn has_usable_event(self, relay: &[String], is_supported: impl Fn(Level) -> bool) -> bool {
        EventKind::ALL.iter().any(|&kind| {
            let spec = kind.spec();
            let is_relayed = EventKind::classify(spec.name, spec.is_direct, relay) != Some(kind);
            spec.ability == Some(self) && !is_relayed && is_supported(spec.level)
        })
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
        Self::ALL.into_iter().find(|ability| ability.as_str().eq_ignore_ascii_case(text)).ok_or_else(|| {
            let all = Self::ALL.map(Self::as_str).join(", ");
            format!("\"{text}\" is not a client ability; choose from {all}, or use just all or none")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_spec_is_found_by_its_name() {
        for &kind in EventKind::ALL.iter().filter(|kind| **kind != EventKind::Relayed) {
            assert_eq!(EventKind::classify(kind.spec().name, kind.spec().is_direct, &[]), Some(kind));
        }
        assert_eq!(EventKind::classify("join", true, &[]), Some(EventKind::Join), "a `to` means nothing here");
        assert_eq!(["", "cursor"].map(|name| EventKind::classify(name, false, &[])), [None, None]);
    }

    #[test]
    fn relay_setting_overrides_only_optional_events() {
        let relay = ["cursor", "edit", "block", "moim:token"].map(str::to_owned);
        let kinds = relay.each_ref().map(|name| EventKind::classify(name, false, &relay).unwrap());
        assert_eq!(kinds, [EventKind::Relayed, EventKind::Relayed, EventKind::Relayed, EventKind::Token]);
        let unusable: Vec<_> =
            Ability::ALL.into_iter().filter(|ability| !ability.has_usable_event(&relay, |_| true)).collect();
        assert_eq!(unusable, [Ability::Edit], "`Direct` has other events besides `block`");
    }

    #[test]
    fn an_ability_is_usable_from_the_level_of_its_events() {
        let is_usable_at = |level| Ability::React.has_usable_event(&[], |needed| needed <= level);
        assert_eq!([level::REACTIONS - 1, level::REACTIONS].map(is_usable_at), [false, true]);
    }

    #[test]
    fn each_ability_is_in_the_help_and_in_the_types() {
        let line = |text: &'static str, start| text.lines().find(|line| line.trim().starts_with(start)).unwrap();
        let (_, help) = line(include_str!("../config/keys.rs"), r#""can" ="#).split_once(": any of").unwrap();
        let types = line(include_str!("../chat/moim.d.ts"), "export type Ability");
        for name in Ability::ALL.map(Ability::as_str) {
            assert!(help.contains(&format!(" {name}")), "{name} is not in the help of `can` in src/config/keys.rs");
            assert!(types.contains(&format!("\"{name}\"")), "{name} is not in `Ability` in src/chat/moim.d.ts");
        }
    }

    #[test]
    fn each_ability_of_the_table_can_be_switched_on() {
        for ability in EventKind::ALL.iter().filter_map(|kind| kind.spec().ability) {
            assert_eq!(ability.as_str().parse(), Ok(ability), "add it to Ability::ALL");
        }
    }

    #[test]
    fn each_event_is_in_the_manual_and_in_the_types() {
        let manual = include_str!("../docs/reference/events.md");
        let types = include_str!("../chat/moim.d.ts");
        for name in EventKind::ALL.iter().map(|kind| kind.spec().name).filter(|name| !name.is_empty()) {
            assert!(manual.contains(&format!("`{name}`")), "{name} is not in src/docs/reference/events.md");
            let forms = [format!("\n  {name}:"), format!("\n  {name}("), format!("\n  \"{name}\"")];
            assert!(forms.iter().any(|form| types.contains(form)), "{name} is not in src/chat/moim.d.ts");
        }
    }
}
