//! Profiles: what other members may see of a user, including when it was last seen. Added in level 6.
//!
//! Invariants:
//! - A user has a [`Profile`] only after a node has set one, so a cluster that does not publish profiles stores
//!   nothing. It is kept as long as its user has a session or a room. Guests have none.
//! - An *operator's profile* (level 21) overrides its `info`, and is kept until an operator deletes it or the user.
//! - A change of the `info` that others see is announced and replayed like a presence change, whose index it shares.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    command::{
        ClusterEventKind, Effect, Namespace, Position, Refusal, Reply, SessionEpoch, Stamp, TokenTimes, User, UserInfo,
        token_times::TokenAge,
    },
    keys::{self, Table},
    level,
    state::State,
};

const REPLACED_INFOS_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// JSON from the user's token; `null` if it has none.
    pub info: String,
    /// Time of day when the user was last connected, updated whenever it goes offline.
    pub seen: Option<Stamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProfileVersion {
    /// Position of the last change that a room was notified of; zero if there was none.
    pub changed: Position,
    /// The last token that set [`Profile::info`], with the latest expiry of all those that did.
    pub token: Option<TokenTimes>,
    /// Digests of the values that tokens have replaced, newest first. A token of unknown age cannot restore these.
    pub replaced: Vec<u64>,
}

impl State {
    pub(in crate::state) fn set_profile(
        &mut self,
        by: &SessionEpoch,
        info: Option<&String>,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let key = keys::per_user_key(Table::Profiles, &session.ns, &session.user);
        self.with_profile_notices(&session.ns, &session.user, effects, |state| {
            if let Some(info) = info
                && !session.guest
            {
                let seen = state.get_row::<Profile>(&key).and_then(|profile| profile.seen);
                state.put_row(key, &Profile { info: info.clone(), seen });
            } else {
                state.kv.delete(&key);
            }
        });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn set_profile_from_token(
        &mut self,
        by: &SessionEpoch,
        info: &String,
        token: TokenTimes,
        is_recovery: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        let (ns, user) = (&session.ns, &session.user);
        if !self.needs_profile_from_token(ns, user, info, token, is_recovery) {
            return Ok(Reply::Done);
        }
        let mut version = self.profile_version(ns, user);
        let expires = version.token.map_or(token.expires, |stored| stored.expires.max(token.expires));
        version.token = Some(TokenTimes { expires, ..token });
        if let Some(profile) = self.profile(ns, user).filter(|profile| profile.info != *info) {
            version.replaced.insert(0, xxh3_64(profile.info.as_bytes()));
            version.replaced.truncate(REPLACED_INFOS_MAX);
        }
        self.put_row(keys::per_user_key(Table::ProfileVersions, ns, user), &version);
        self.set_profile(by, Some(info), effects)
    }

    /// False if the stored profile came from a newer token, or from an earlier one with the same `info`.
    pub(crate) fn needs_profile_from_token(
        &self,
        ns: &Namespace,
        user: &User,
        info: &str,
        token: TokenTimes,
        is_recovery: bool,
    ) -> bool {
        let version = self.profile_version(ns, user);
        let Some((profile, stored_token)) = self.profile(ns, user).zip(version.token) else { return true };
        match token.age_beside(stored_token, is_recovery) {
            _ if profile.info == info => false,
            TokenAge::Newer => true,
            TokenAge::Older => false,
            TokenAge::Unknown => !version.replaced.contains(&xxh3_64(info.as_bytes())),
        }
    }

    pub(in crate::state) fn set_operator_profiles(
        &mut self,
        ns: &Namespace,
        profiles: &[(User, Option<String>)],
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        for (user, info) in profiles {
            if self.operator_profile(ns, user) != *info {
                self.store_operator_profile(ns, user, info.as_ref(), effects);
                self.event_facts.events.push(ClusterEventKind::ProfileChanged { ns: ns.clone(), user: user.clone() });
            }
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn store_operator_profile(
        &mut self,
        ns: &Namespace,
        user: &User,
        info: Option<&String>,
        effects: &mut Vec<Effect>,
    ) {
        let key = keys::per_user_key(Table::OperatorProfiles, ns, user);
        self.with_profile_notices(ns, user, effects, |state| match info {
            Some(info) => state.put_row(key, info),
            None => _ = state.kv.delete(&key),
        });
    }

    /// Runs `change`, and notifies the user's rooms if they now see another `info`.
    fn with_profile_notices(
        &mut self,
        ns: &Namespace,
        user: &User,
        effects: &mut Vec<Effect>,
        change: impl FnOnce(&mut Self),
    ) {
        let before = self.user_info(ns, user);
        change(self);
        let info = self.user_info(ns, user);
        // The state does not know the nodes' settings, so it announces every change that some node could show.
        let shows_own_info = true;
        if info.visible(shows_own_info) == before.visible(shows_own_info)
            || !self.cluster_supports(level::OPERATOR_PROFILES)
        {
            return;
        }
        let rooms = self.rooms_notified_of_presence(ns, user);
        if !rooms.is_empty() {
            let version = ProfileVersion { changed: self.position, ..self.profile_version(ns, user) };
            self.put_row(keys::per_user_key(Table::ProfileVersions, ns, user), &version);
            self.record_presence_change(ns, user);
            effects.push(Effect::Profile { ns: ns.clone(), user: user.clone(), rooms, info });
        }
    }

    pub fn user_info(&self, ns: &Namespace, user: &User) -> UserInfo {
        let own = self.profile(ns, user).map(|profile| profile.info);
        UserInfo::new(self.operator_profile(ns, user), own)
    }

    pub(crate) fn operator_profile(&self, ns: &Namespace, user: &User) -> Option<String> {
        self.get_row(&keys::per_user_key(Table::OperatorProfiles, ns, user))
    }

    pub(in crate::state) fn profile_version(&self, ns: &Namespace, user: &User) -> ProfileVersion {
        self.get_row(&keys::per_user_key(Table::ProfileVersions, ns, user)).unwrap_or_default()
    }

    pub(in crate::state) fn ensure_profile(
        &mut self,
        by: &SessionEpoch,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let session = self.session_at_epoch(by)?;
        match self.profile(&session.ns, &session.user) {
            Some(_) => Ok(Reply::Done),
            None => self.set_profile(by, Some(&"null".to_owned()), effects),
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
            self.kv.delete(&keys::per_user_key(Table::ProfileVersions, ns, user));
            self.kv.delete(&keys::per_user_key(Table::PresenceSince, ns, user));
            self.delete_presence_change(ns, user);
        }
    }

    pub fn profile(&self, ns: &Namespace, user: &User) -> Option<Profile> {
        self.get_row(&keys::per_user_key(Table::Profiles, ns, user))
    }
}
