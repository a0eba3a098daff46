//! Profiles: what other members may see of a user, including when it was last seen. Added in level 6.
//!
//! Invariants: a user has a profile only after a node has set one, so a cluster that does not publish
//! profiles stores nothing. A profile is kept as long as its user has a session or a room. Guests have none.

use serde::{Deserialize, Serialize};

use crate::{
    command::{Namespace, Refusal, Reply, SessionEpoch, Stamp, User},
    keys::{self, Table},
    state::State,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// JSON from the user's token; `null` if it has none.
    pub info: String,
    /// Time of day when the user was last connected, updated whenever it goes offline.
    pub seen: Option<Stamp>,
}

impl State {
    pub(in crate::state) fn set_profile(&mut self, by: &SessionEpoch, info: Option<&String>) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let key = keys::per_user_key(Table::Profiles, &session.ns, &session.user);
        if let Some(info) = info
            && !session.guest
        {
            let seen = self.get_row::<Profile>(&key).and_then(|profile| profile.seen);
            self.put_row(key, &Profile { info: info.clone(), seen });
        } else {
            self.kv.delete(&key);
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn ensure_profile(&mut self, by: &SessionEpoch) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        match self.profile(&session.ns, &session.user) {
            Some(_) => Ok(Reply::Done),
            None => self.set_profile(by, Some(&"null".to_owned())),
        }
    }

    /// If the user has a profile, records and returns when it was last seen. `lost_at` is on the state's clock.
    pub(super) fn record_last_seen(&mut self, ns: &Namespace, user: &User, lost_at: Stamp) -> Option<Stamp> {
        let away_ms = self.clock.saturating_sub(lost_at);
        let time_of_day = self.time();
        let seen = Some(time_of_day.saturating_sub(away_ms));
        let profile = Profile { seen, ..self.profile(ns, user)? };
        self.put_row(keys::per_user_key(Table::Profiles, ns, user), &profile);
        seen
    }

    /// Deletes the profile and the last presence change of a user that has neither a session nor a room.
    pub(in crate::state) fn delete_unused_user_rows(&mut self, ns: &Namespace, user: &User) {
        if !self.is_user_known_in_namespace(ns, user) {
            self.kv.delete(&keys::per_user_key(Table::Profiles, ns, user));
            self.kv.delete(&keys::per_user_key(Table::PresenceSince, ns, user));
            self.delete_presence_change(ns, user);
        }
    }

    pub fn profile(&self, ns: &Namespace, user: &User) -> Option<Profile> {
        self.get_row(&keys::per_user_key(Table::Profiles, ns, user))
    }
}
