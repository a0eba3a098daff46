//! The replicated part of a webhook's settings, and the ids of its events.

use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::Position;

/// The events that the cluster keeps until a webhook has received them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookSubscription {
    /// [Names](super::ClusterEventKind::name) of the subscribed event types.
    pub types: BTreeSet<String>,
    /// The oldest events are dropped when the backlog exceeds this size.
    pub bytes_max: u64,
}

/// Identifies and orders events. The text form sorts the same way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    pub position: Position,
    /// Index among the events of the command.
    pub index: u64,
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:06x}", self.position, self.index)
    }
}

impl FromStr for EventId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (position, index) = text.split_once('-').ok_or(())?;
        let id = Self { position: position.parse()?, index: u64::from_str_radix(index, 16).map_err(|_| ())? };
        // Accept only the exact form, because a truncated id would name another event.
        if id.to_string() == text { Ok(id) } else { Err(()) }
    }
}
