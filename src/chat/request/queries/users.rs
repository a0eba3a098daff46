//! Builds the acks of the `users` and `blocks` events.

use std::collections::BTreeSet;

use moim_raft::{
    access::Action,
    command::{Namespace, NodeId, Position, Room, Stamp, User},
    internal,
    state::State,
};
use serde::Serialize;
use serde_json::{json, value::RawValue};

use super::{Query, QueryResult};
use crate::{
    chat::{request::EventWorker, wire::server_events},
    json::readable_json,
};

#[derive(Serialize)]
struct UsersPage {
    users: Vec<Member>,
    /// The number of online members in the whole room, not just on this page.
    online: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<User>,
}

#[derive(Serialize)]
struct Member {
    user: User,
    #[serde(flatten)]
    view: UserView,
}

/// A user's presence and profile, as sent to a client.
#[derive(Default, Serialize)]
pub struct UserView {
    online: bool,
    /// The nodes that the user is connected to, if the client asked for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seen: Option<Stamp>,
}

impl Query<'_> {
    pub(super) async fn users(&mut self) -> QueryResult {
        let worker = self.worker;
        let payload = self.payload;
        let ns = &self.worker.seat.ns;
        let after = payload.user_field("after")?;
        let limit = payload.page_size()?;
        let wants_nodes = payload.is_field_true("nodes");
        let requested = payload.user_names()?;
        let authors_of = payload.message_ids("authorsOf")?;
        if requested.is_some() && authors_of.is_some() {
            return Err(payload.bad_request("names and authorsOf cannot be used together"));
        }
        let room = payload.room()?;

        // Preparing the first online count of a large room is costly, so skip it if `read_room` will refuse the client.
        let facts = worker.read_state(|state| worker.access_facts_in(state, &room));
        if facts.is_ok_and(|facts| facts.check(Action::Read).is_ok()) {
            internal::prepare_online_count(&worker.chat.store, ns, &room).await;
        }

        let page = self.read_room(|state, room| {
            let canonical =
                |names: Vec<User>| names.into_iter().map(|name| state.canonical_user_in(ns, name)).collect();
            let requested: Option<BTreeSet<User>> = requested.map(canonical);
            let is_after_cursor = |user: &User| after.as_ref().is_none_or(|after| user > after);
            let mut names = match (requested, &authors_of) {
                (_, Some(ids)) => worker.authors(state, room, ids).into_iter().filter(is_after_cursor).collect(),
                (Some(requested), None) => requested
                    .into_iter()
                    .filter(|user| is_after_cursor(user) && state.is_member(ns, user, room))
                    .collect(),
                (None, None) => state.members(ns, room, after.as_ref(), limit + 1),
            };
            let has_more = names.len() > limit;
            names.truncate(limit);
            let next = if has_more { names.last().cloned() } else { None };
            let member = |user: User| {
                let mut view = worker.view_user(state, room, &user, wants_nodes);
                // An author's profile is shown even if the author has left, unless a block hides it.
                if authors_of.is_some() && view.info.is_none() && !state.is_conversation_blocked(ns, room) {
                    view.info = worker.info_of(state, &user);
                }
                Member { user, view }
            };
            Ok(UsersPage {
                users: names.into_iter().map(member).collect(),
                online: worker.count_online(state, room),
                next,
            })
        })?;
        Ok(server_events::ok_ack(&page))
    }

    pub(super) fn blocks(&mut self) -> QueryResult {
        let seat = &self.worker.seat;
        let blocked = self.read(|state| state.blocked_users(&seat.ns, &seat.user));
        Ok(server_events::ok_ack(&json!({ "users": blocked.names().collect::<Vec<_>>() })))
    }
}

impl EventWorker {
    /// The authors of those of the messages that this client may read.
    fn authors(&self, state: &State, room: &Room, ids: &[Position]) -> BTreeSet<User> {
        let floor = self.seat.history_floor(state, room);
        let messages = ids.iter().filter(|id| **id > floor).filter_map(|id| state.message(&self.seat.ns, room, *id));
        messages.map(|message| message.user).filter(|user| *user != User::SERVER).collect()
    }

    /// The number of online members that this client may see. Only direct conversations have hidden members.
    fn count_online(&self, state: &State, room: &Room) -> usize {
        let ns = &self.seat.ns;
        let Some(conversation) = state.conversation(ns, room) else {
            return internal::count_online_members(state, ns, room);
        };
        let members = state.members(ns, room, None, conversation.users.len());
        let wants_nodes = false;
        members.iter().filter(|user| self.view_user(state, room, user, wants_nodes).online).count()
    }

    /// A user who is hidden from this client appears never to have connected.
    pub(super) fn view_user(&self, state: &State, room: &Room, user: &User, wants_nodes: bool) -> UserView {
        let ns = &self.seat.ns;
        if *user != self.seat.user && !state.is_visible_in(ns, room, user) {
            return UserView { nodes: wants_nodes.then(Vec::new), ..UserView::default() };
        }
        let online = state.is_online(ns, user);
        let last_seen = || state.profile(ns, user).and_then(|profile| profile.seen);
        UserView {
            online,
            nodes: wants_nodes.then(|| node_names_of_user(state, ns, user)),
            seen: if online { None } else { self.chat.seats.profiles.last_seen(last_seen()) },
            info: self.info_of(state, user),
        }
    }

    fn info_of(&self, state: &State, user: &User) -> Option<Box<RawValue>> {
        let info = state.user_info(&self.seat.ns, user);
        readable_json(self.chat.seats.profiles.info(&info)?).filter(|info| info.get() != "null")
    }
}

fn node_names_of_user(state: &State, ns: &Namespace, user: &User) -> Vec<String> {
    let sessions = state.sessions_of(ns, user);
    let ids: BTreeSet<NodeId> =
        sessions.iter().filter(|session| state.is_attached(session)).map(|session| session.node).collect();
    ids.into_iter().filter_map(|id| state.node(id)).map(|node| node.info.name).collect()
}
