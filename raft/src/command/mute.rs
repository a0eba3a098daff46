//! A mute makes a user read-only in one room. It is stored.

use serde::{Deserialize, Serialize};

use super::Stamp;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mute {
    /// Time of day when the mute ends; `None` if only an operator can end it.
    pub until: Option<Stamp>,
}
