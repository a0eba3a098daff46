//! Finds out which request an event is, and whether this server takes it.

use super::{ChatSettings, payload::EventPayload, refused::Refused};
use crate::config::Ability;

/// Kind of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Join,
    Leave,
    Message,
    /// A `message` with `to` and without `room`.
    Direct,
    Edit,
    Delete,
    React,
    Read,
    Block,
    Blocks,
    Rooms,
    Users,
    History,
    /// A `history` with `to` and without `room`.
    DirectHistory,
    Typing,
    Token,
    Relay,
}

impl Kind {
    /// # Errors
    /// If the server does not know the event, or its operator has not switched it on.
    pub fn of(payload: &EventPayload, settings: &ChatSettings) -> Result<Self, Refused> {
        let name = payload.event();
        let kind = match name {
            "join" => Self::Join,
            "leave" => Self::Leave,
            "message" if payload.is_direct() => Self::Direct,
            "message" => Self::Message,
            "rooms" => Self::Rooms,
            "users" => Self::Users,
            "history" if payload.is_direct() => Self::DirectHistory,
            "history" => Self::History,
            "typing" => Self::Typing,
            "moim:token" => Self::Token,
            // The names below came later. A cluster that relayed one of them before goes on doing so.
            _ if settings.relays(name) => Self::Relay,
            "edit" => Self::Edit,
            "delete" => Self::Delete,
            "react" => Self::React,
            "read" => Self::Read,
            "block" => Self::Block,
            "blocks" => Self::Blocks,
            _ => return Err(Refused::unknown_event(name)),
        };
        match kind.ability() {
            Some(ability) if !settings.can.contains(&ability) => Err(Refused::switched_off(ability)),
            _ => Ok(kind),
        }
    }

    /// The ability that this request belongs to.
    pub fn ability(self) -> Option<Ability> {
        match self {
            Self::Edit => Some(Ability::Edit),
            Self::Delete => Some(Ability::Delete),
            Self::React => Some(Ability::React),
            Self::Read => Some(Ability::Read),
            Self::Direct | Self::DirectHistory | Self::Block | Self::Blocks => Some(Ability::Direct),
            _ => None,
        }
    }
}

impl ChatSettings {
    fn relays(&self, event: &str) -> bool {
        self.relay.iter().any(|relayed| relayed == event)
    }

    /// Names of the abilities that clients can use, for `ready`. An event that is relayed is not the chat's.
    pub fn abilities(&self) -> Vec<&'static str> {
        let on = Ability::ALL.into_iter().filter(|ability| self.can.contains(ability));
        on.filter(|ability| *ability == Ability::Direct || !self.relays(ability.as_str()))
            .map(Ability::as_str)
            .collect()
    }
}
