//! Decides what other users see of a profile, in responses, live events and replays alike.
//!
//! The state keeps what users presented while the `user-info` setting was on, until they connect again.

use moim_raft::command::{Stamp, UserInfo};

#[derive(Clone, Copy, Default)]
pub(crate) struct ProfileVisibility {
    /// True if the `user-info` setting is on.
    pub shows_own_profiles: bool,
}

impl ProfileVisibility {
    pub fn info(self, info: &UserInfo) -> Option<&str> {
        info.visible(self.shows_own_profiles)
    }

    pub fn last_seen(self, seen: Option<Stamp>) -> Option<Stamp> {
        seen.filter(|_| self.shows_own_profiles)
    }
}
