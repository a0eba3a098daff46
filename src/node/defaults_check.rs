//! Keeps a default from taking away what the cluster is using.
//!
//! An unset setting may be narrower than the value that the node last served with, because its line was removed or its
//! default has changed. If the cluster depends on the wider value, the node does not start until the operator has
//! [chosen](crate::config::choices) one of the two.
//!
//! The check runs on the stored state before the node announces itself, while it can still be rolled back, and again
//! once it has caught up. The node then records the values that it serves with. Later starts have nothing to check, so
//! nothing that a user does can keep a node from restarting.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use moim_raft::{
    Error,
    disk::served_settings_file,
    level::{self, Level},
    state::State,
};
use tokio::task::spawn_blocking;

use crate::{
    client::accept::origins::LOOPBACK_ORIGINS,
    config::{
        ExplicitDefaults, FullConfig, TextType,
        choices::{Choice, ChoiceOption, describe_missing},
    },
    json::is_json_string,
    socketio::namespaces::ServedNamespaces,
};

/// The value of `namespaces` for a data directory without a record, which may come from a release before 0.6.0.
pub(crate) const FORMER_NAMESPACES: &str = "/,/normal-chat,/group-chat";
/// The recorded settings, each with the value that applies without a record.
const RECORDED: [(&str, &str); 2] = [("namespaces", FORMER_NAMESPACES), ("text-type", "any")];
/// How many rooms have their newest text checked. An app that sends other JSON values does so in most of its rooms.
pub(crate) const CHECKED_ROOMS_MAX: usize = 10_000;

/// A default that could take something away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NarrowDefault {
    Namespaces,
    TextType,
    Origins,
    /// The container files' value, which they mark with `PRIVATE_ROOMS_PRESET`.
    PrivateRooms,
}

impl NarrowDefault {
    pub const ALL: [Self; 4] = [Self::Namespaces, Self::TextType, Self::Origins, Self::PrivateRooms];

    /// Those that a node with these settings has. An application may have changed a setting that no source gave.
    pub fn of(config: &FullConfig, defaults: &ExplicitDefaults) -> Vec<Self> {
        let applies = |default: &Self| match default {
            Self::Namespaces => config.has_chat() && config.namespaces == ["/"],
            Self::TextType => config.has_chat() && config.text_type == TextType::String,
            Self::Origins => config.origins == [LOOPBACK_ORIGINS],
            Self::PrivateRooms => config.has_chat() && config.rights.rooms.is_empty(),
        };
        let is_unchosen = |default: &Self| match default {
            Self::PrivateRooms => defaults.has_preset_rooms,
            _ => defaults.unset.contains(&default.setting()),
        };
        Self::ALL.into_iter().filter(applies).filter(is_unchosen).collect()
    }

    pub fn setting(self) -> &'static str {
        match self {
            Self::Namespaces => "namespaces",
            Self::TextType => "text-type",
            Self::Origins => "origins",
            Self::PrivateRooms => "rights.rooms",
        }
    }

    /// Says that this check is still due. The deploy commands look for this text in a preflight's result.
    pub fn notice(self) -> String {
        format!(
            "{} is not set, so the node's next start checks whether its default takes anything away",
            self.setting()
        )
    }

    /// `namespaces` is the value that the node last served with.
    pub fn choice(self, namespaces: &str) -> Choice {
        let (question, [(keeps, wide), (ends, narrow)]) = match self {
            Self::Namespaces => (
                "The cluster has rooms or sessions outside /, which is the only namespace by default. Should it serve them?",
                [
                    ("Yes. Blocks and mutes apply to one namespace only", namespaces),
                    ("No. Their data stays stored", "/"),
                ],
            ),
            Self::TextType => (
                "The cluster has messages whose text is not a string. May texts be other JSON values?",
                [("Yes, and all apps can display them", "any"), ("No. New ones are refused", "string")],
            ),
            Self::Origins => (
                "Pages from any origin could connect so far, as any user. Which ones may connect from now on?",
                [("Those of every website", "*"), ("The node's own, and any origins that you add to this list", "")],
            ),
            Self::PrivateRooms => (
                "The cluster's rooms may have been public so far, but the container file makes them private. Should they be?",
                [
                    ("No. The line replaces the file's", "*"),
                    (
                        "Yes. Members who joined on their own lose access. Remove PRIVATE_ROOMS_PRESET, and keep this",
                        "",
                    ),
                ],
            ),
        };
        let option = |effect, value| ChoiceOption::new(effect, self.setting(), value);
        Choice { question: question.to_owned(), options: vec![option(keeps, wide), option(ends, narrow)] }
    }
}

/// True if a cluster at this level has allowed every origin and every room by default.
pub(crate) fn had_open_defaults(level: Option<Level>) -> bool {
    level.is_some_and(|level| level < level::LOOPBACK_ORIGINS)
}

/// The [notices](NarrowDefault::notice) for a node whose data may come from an older release. Blocks.
pub(crate) fn pending_notices(config: &FullConfig, defaults: &ExplicitDefaults) -> Vec<String> {
    if !served_settings_file::is_missing_from_used_directory(&config.data) {
        return Vec::new();
    }
    let pending = NarrowDefault::of(config, defaults).into_iter();
    pending
        .filter(|default| *default != NarrowDefault::Origins || config.is_reachable())
        .map(NarrowDefault::notice)
        .collect()
}

/// # Errors
/// Lists the choices that the settings lack, as far as that is known without the state.
pub(crate) fn check_choices(config: &FullConfig, defaults: &ExplicitDefaults) -> Result<(), String> {
    let choices = config.missing_choices();
    if choices.is_empty() { Ok(()) } else { Err(describe_missing(&choices, &pending_notices(config, defaults))) }
}

pub(crate) struct DefaultsCheck {
    defaults: Vec<NarrowDefault>,
    /// The settings that the node last served with.
    previous: FullConfig,
    /// The namespaces that it would serve now.
    served: ServedNamespaces,
    /// True if pages from origins that the default excludes may be in use.
    may_have_foreign_pages: bool,
    has_refused: AtomicBool,
}

impl DefaultsCheck {
    pub fn new(defaults: Vec<NarrowDefault>, previous: FullConfig, served: ServedNamespaces) -> Self {
        Self { defaults, previous, served, may_have_foreign_pages: false, has_refused: AtomicBool::new(false) }
    }

    /// The check for a node's start. `has_foreign_page` is true if such a page is connected right now. Blocks.
    pub fn for_start(
        config: &FullConfig,
        defaults: &ExplicitDefaults,
        served: ServedNamespaces,
        has_foreign_page: bool,
    ) -> Self {
        let recorded = served_settings_file::read(&config.data).and_then(|json| serde_json::from_slice(&json).ok());
        let former = || RECORDED.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let previous = FullConfig::read_known(&recorded.unwrap_or_else(former));
        let check = Self::new(NarrowDefault::of(config, defaults), previous, served);
        Self { may_have_foreign_pages: has_foreign_page || config.is_reachable(), ..check }
    }

    /// # Errors
    /// `Refused`, with the lines to add, if a default would take something away.
    pub fn run(&self, state: &State) -> moim_raft::Result<()> {
        let namespaces = self.previous.namespaces.join(",");
        let harmful = self.defaults.iter().filter(|default| self.takes_away(**default, state));
        let choices: Vec<_> = harmful.map(|default| default.choice(&namespaces)).collect();
        if choices.is_empty() {
            return Ok(());
        }
        self.has_refused.store(true, Relaxed);
        Err(Error::refused(describe_missing(&choices, &[])))
    }

    pub fn has_refused(&self) -> bool {
        self.has_refused.load(Relaxed)
    }

    fn takes_away(&self, default: NarrowDefault, state: &State) -> bool {
        match default {
            NarrowDefault::Namespaces => self.has_lost_namespace(state),
            NarrowDefault::TextType => self.previous.text_type == TextType::Any && has_other_text(state),
            NarrowDefault::Origins => self.may_have_foreign_pages && had_open_defaults(state.level()),
            NarrowDefault::PrivateRooms => {
                had_open_defaults(state.level()) && state.namespaces_after(None).next().is_some()
            }
        }
    }

    fn has_lost_namespace(&self, state: &State) -> bool {
        let has_lost_any = self.previous.namespaces.iter().any(|name| !self.served.contains(name));
        let previous = ServedNamespaces::new(self.previous.namespaces.iter().map(String::as_str)).unwrap_or_default();
        has_lost_any
            && state
                .namespaces_after(None)
                .any(|ns| previous.contains(ns.as_str()) && !self.served.contains(ns.as_str()))
    }
}

/// True if a room's newest message has a text that is not a string.
fn has_other_text(state: &State) -> bool {
    let rooms_of = |ns| {
        let rooms: Vec<_> = state.rooms_after(&ns, "", None).take(CHECKED_ROOMS_MAX).collect();
        rooms.into_iter().map(move |(room, _)| (ns.clone(), room))
    };
    let rooms = state.namespaces_after(None).flat_map(rooms_of).take(CHECKED_ROOMS_MAX);
    let mut newest = rooms.filter_map(|(ns, room)| state.last_message_at(&ns, &room, state.position()));
    newest.any(|entry| entry.what.message().is_some_and(|message| !is_json_string(message.text)))
}

/// Records the values that the node serves with. A failure only means that the next start checks again.
pub(crate) async fn record_served_settings(config: &FullConfig) {
    let mut values: BTreeMap<_, _> = config.written();
    values.retain(|name, _| RECORDED.iter().any(|(recorded, _)| name == recorded));
    let data = config.data.clone();
    let written = spawn_blocking(move || write_if_changed(&data, &values)).await;
    if let Ok(Err(error)) = written {
        tracing::warn!("cannot record this node's settings in its data directory: {error}");
    }
}

fn write_if_changed(data: &Path, values: &BTreeMap<String, String>) -> moim_raft::Result<()> {
    let json = serde_json::to_vec(values).map_err(Error::fatal)?;
    if served_settings_file::read(data).as_ref() == Some(&json) {
        Ok(())
    } else {
        served_settings_file::write(data, &json)
    }
}
