//! Presence across an upgrade in place.
//!
//! The events `online` and `offline` are not replayed. A client that reconnects requests the members of its rooms
//! again. A client that was kept has no reason to do so, so the changes are emitted to it.

use std::collections::BTreeSet;

use moim_raft::{
    command::{Effect, Namespace, Position, User},
    state::State,
};

use crate::{chat::delivery::seats::FanoutWriter, node::Node};

/// Users that were online when the predecessor's player stopped.
pub type OnlineUsers = BTreeSet<(Namespace, User)>;

/// Notifies this node's clients of the users that have come online or gone offline since `before`.
pub fn emit_presence_changes(node: &Node, before: &OnlineUsers) {
    let now = node.store.read(State::online_users);
    let mut changed: Vec<_> = before.symmetric_difference(&now).map(|who| (who, now.contains(who))).collect();
    while !changed.is_empty() {
        let mut touched = FanoutWriter::default();
        for ((ns, user), online) in &changed {
            let (rooms, profile) =
                node.store.read(|state| (state.rooms_notified_of_presence(ns, user), state.profile(ns, user)));
            let seen = profile.and_then(|profile| profile.seen).filter(|_| !online);
            let (ns, user, online) = (ns.clone(), user.clone(), *online);
            node.chat.seats.play(Position(0), Effect::Presence { ns, user, rooms, online, seen }, &mut touched);
        }
        touched.flush();
        // The player may have emitted a newer change before the older one was written here.
        changed.retain_mut(|((ns, user), emitted)| {
            let online = node.store.read(|state| state.is_online(ns, user));
            std::mem::replace(emitted, online) != online
        });
    }
}
