//! The [`State`] extractor, for values that all of an application's handlers share.

use std::{
    any::type_name,
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use socketioxide::socket::Socket;

use super::extractor_macro::from_socket;
use crate::{
    chat::app::{SocketHandlers, shared_handler_state::AppStateMap},
    socketio::PeerAdapter,
};

/// Extracts a clone of the value that was passed to [`Handlers::state`](super::Handlers::state).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State<T>(pub T);

/// Finds the first of `types` that is a [`State`] without a value, or socketioxide's `State`, which never has one here.
/// Types are compared by name, because an extractor can be any type.
pub fn find_unset_state_extractor<'a>(states: &AppStateMap, types: &[&'a str]) -> Option<&'a str> {
    let state_prefix = type_name::<State<()>>().trim_end_matches("()>");
    let is_socketioxide_state = |name: &str| name.starts_with("socketioxide::extract::state::State<");
    types
        .iter()
        .copied()
        .find(|name| is_socketioxide_state(name) || (name.starts_with(state_prefix) && !states.has(name)))
}

/// The error of a [`State`] extractor whose value was not provided.
#[derive(Debug)]
pub struct MissingStateError(&'static str);

impl fmt::Display for MissingStateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server has no state of the type {}; give it one with `state(value)`", self.0)
    }
}

impl std::error::Error for MissingStateError {}

impl<T: Clone + 'static> State<T> {
    fn of_socket(socket: &Socket<PeerAdapter>) -> Result<Self, MissingStateError> {
        let value = SocketHandlers::of(socket).and_then(|handlers| handlers.chat.team.states.get());
        value.map(Self).ok_or(MissingStateError(type_name::<T>()))
    }
}

from_socket!({T: Clone + 'static} State<T>, MissingStateError, socket => Self::of_socket(socket));

impl<T> Deref for State<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for State<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_without_a_value_is_reported_as_missing() {
        let mut states = AppStateMap::default();
        states.set::<State<u64>, u64>(7);
        let provided = type_name::<State<u64>>();
        assert_eq!(find_unset_state_extractor(&states, &["u8", provided]), None);
        // socketioxide's own extractor compiles here, but never finds a value.
        for missing in [type_name::<State<u8>>(), "socketioxide::extract::state::State<u64>"] {
            assert_eq!(find_unset_state_extractor(&states, &[provided, missing]), Some(missing));
        }
    }
}
