//! Sends clients the presence changes that they missed during an upgrade in place.
//!
//! Below format level 8, `online` and `offline` events are not replayed, and a reconnecting client fetches its rooms'
//! members again. A client that stayed connected has no reason to do that, so it is sent the changes.

use std::collections::BTreeSet;

use moim_raft::{
    command::{Namespace, Position, User},
    level::Level,
    state::State,
};

use crate::{chat::wire::server_events, node::Node};

/// The users that were online when the old process stopped delivering events.
pub type OnlineUsers = BTreeSet<(Namespace, User)>;

/// From this level on, every version accepts an empty list of online users.
const OPTIONAL_ONLINE_LIST: Level = 19;

/// The users that are online, or none if the new process does not need them.
pub fn users_to_compare(state: &State) -> OnlineUsers {
    if state.cluster_supports(OPTIONAL_ONLINE_LIST) { OnlineUsers::new() } else { state.online_users() }
}

/// Tells this node's clients which users have come online or gone offline since `before`, except for changes that the
/// replay from `played` included.
pub fn emit_presence_changes(node: &Node, before: &OnlineUsers, played: Position) {
    if before.is_empty() {
        return;
    }
    let now = node.store.read(State::online_users);
    let mut changed: Vec<_> = before.symmetric_difference(&now).map(|key| (key, now.contains(key))).collect();
    // A change after `played` was in the replay. A change that cannot be replayed has no position, and stays listed.
    changed.retain(|((ns, user), _)| {
        let replayable_at = node.store.read(|state| state.last_presence_change(ns, user));
        replayable_at.is_none_or(|position| position <= played)
    });

    while !changed.is_empty() {
        for ((ns, user), is_online) in &changed {
            emit_presence(node, ns, user, *is_online);
        }
        // A newer change may have been delivered before this one was written, so repeat for users whose status differs
        // now.
        changed.retain_mut(|((ns, user), emitted_as_online)| {
            let is_online = node.store.read(|state| state.is_online(ns, user));
            let is_outdated = *emitted_as_online != is_online;
            *emitted_as_online = is_online;
            is_outdated
        });
    }
}

fn emit_presence(node: &Node, ns: &Namespace, user: &User, is_online: bool) {
    let (rooms, profile) =
        node.store.read(|state| (state.rooms_notified_of_presence(ns, user), state.profile(ns, user)));
    let last_seen =
        if is_online { None } else { node.chat.seats.profiles.last_seen(profile.and_then(|profile| profile.seen)) };
    for room in rooms {
        let event = server_events::presence(&room, user, is_online, last_seen);
        // A write fails only if the seat is gone.
        for seat in node.chat.seats.by_rooms_users_or_sids(ns, &[room], &[], &[]) {
            _ = seat.write_unlogged(&event);
        }
    }
}
