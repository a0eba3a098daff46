//! Builds the acks of `users` and `blocks`.

use std::collections::BTreeSet;

use moim_raft::{
    command::{Namespace, NodeId, Stamp, User},
    state::State,
};
use serde::Serialize;
use serde_json::{json, value::RawValue};

use crate::chat::{
    request::EventWorker,
    wire::{payload::EventPayload, refusal::ChatRefusal, server_events},
};

#[derive(Serialize)]
struct UsersPage {
    users: Vec<UserPresence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

#[derive(Serialize)]
struct UserPresence {
    user: User,
    online: bool,
    /// Names of the nodes that the user is connected to, if the client requested them.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Vec<String>>,
    #[serde(flatten)]
    profile: PublicProfile,
}

/// The part of a user's profile that clients get.
#[derive(Default, Serialize)]
pub struct PublicProfile {
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seen: Option<Stamp>,
}

impl EventWorker {
    pub(in crate::chat::request) fn query_users(&self, payload: &EventPayload) -> Result<Box<RawValue>, ChatRefusal> {
        let (room, after, limit) =
            (self.require_joined_room(payload)?, payload.user_field("after")?, payload.page_size()?);
        let (ns, wants_nodes, named) = (&self.seat.ns, payload.is_field_true("nodes"), payload.user_names()?);
        let named =
            named.map(|names| names.into_iter().map(|name| self.chat.canonical_user(name)).collect::<BTreeSet<_>>());
        let page = self.chat.store.read(|state| {
            let mut names = match named {
                Some(named) => named
                    .into_iter()
                    .filter(|user| Some(user) > after.as_ref() && state.is_member(ns, user, &room))
                    .collect(),
                None => state.members(ns, &room, after.as_ref(), limit + 1),
            };
            let more = names.len() > limit;
            names.truncate(limit);
            let next = names.last().filter(|_| more).cloned();
            let present = |user: User| UserPresence {
                online: state.is_online(ns, &user),
                nodes: wants_nodes.then(|| node_names_of_user(state, ns, &user)),
                profile: self.public_profile_of(state, &user),
                user,
            };
            UsersPage { users: names.into_iter().map(present).collect(), next }
        });
        Ok(server_events::ok_ack(&page))
    }

    /// A user's profile; empty unless the setting `user-info` publishes profiles.
    pub(super) fn public_profile_of(&self, state: &State, user: &User) -> PublicProfile {
        let profile = self.chat.auth.info.as_ref().and_then(|_| state.profile(&self.seat.ns, user));
        profile.map_or_else(PublicProfile::default, |profile| PublicProfile {
            info: RawValue::from_string(profile.info).ok().filter(|info| info.get() != "null"),
            seen: profile.seen.filter(|_| !state.is_online(&self.seat.ns, user)),
        })
    }

    pub(in crate::chat::request) fn blocked_users(&self) -> Box<RawValue> {
        let blocked = self.chat.store.read(|state| state.blocked_users(&self.seat.ns, &self.seat.user));
        server_events::ok_ack(&json!({ "users": blocked.names().collect::<Vec<_>>() }))
    }
}

/// Names of the nodes that a user is connected to.
fn node_names_of_user(state: &State, ns: &Namespace, user: &User) -> Vec<String> {
    let sessions = state.sessions_of(ns, user);
    let ids: BTreeSet<NodeId> = sessions.iter().filter(|each| state.is_attached(each)).map(|each| each.node).collect();
    ids.into_iter().filter_map(|id| state.node(id)).map(|node| node.info.name).collect()
}
