//! [`Namespace`] lets an application read and change the chat's rooms, users and messages.

use std::{convert::Infallible, sync::Arc};

use moim_raft::{
    command::{self, Command, Position, Refusal, Reply, Room, User},
    state::{State, read::EntryKind},
};
use serde::{Serialize, Serializer};
use serde_json::{json, value::RawValue};
use socketioxide::{handler::Value, socket::Socket};
use socketioxide_core::parser::Parse;
use socketioxide_parser_common::CommonParser;

use super::{CallError, Cluster, extractor_macro::from_socket};
use crate::{
    chat::{
        Chat,
        external::{commit_change::ExternalChangeError, emit::EmitRequest, post_message::post_command_from_json},
        wire::{refusal::ChatRefusal, server_events},
    },
    socketio::{PeerAdapter, invalid_name_message},
};

/// Maximum number of rows per read of the state, because the log cannot be applied during a read.
const STATE_READ_BATCH_ROWS: usize = 500;

/// The rooms and users of one namespace, the same on every node. Cheap to clone.
///
/// Handlers take it as an argument, and other code obtains it from the [`Cluster`]:
///
/// ```no_run
/// use moim::{Data, Handlers, Namespace, SocketRef};
///
/// let handlers = Handlers::default().on_connect("/game", async |socket: SocketRef| {
///     socket.on("sit down", async |socket: SocketRef, game: Namespace, Data::<String>(table)| {
///         if game.join(socket.user(), &table).await.is_ok() {
///             _ = game.publish(&table, &format!("{} sits down", socket.user())).await;
///         }
///     });
/// });
/// ```
///
/// Changes go through the log, so they apply to all of a user's sockets on all nodes and survive restarts. Client
/// rights do not restrict them. Each takes effect before its call returns, and waits at most 8 seconds for a quorum.
///
/// Reads use this node's copy of the state. They see this node's changes immediately, and other nodes' a moment later.
/// They return nothing until the node has [started](Cluster::started).
#[derive(Clone, Debug)]
pub struct Namespace {
    cluster: Cluster,
    name: Arc<str>,
}

/// A published message. It serializes as `{ ok: true, id, at }`, like the chat's acks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    pub id: String,
    /// Time in milliseconds since the Unix epoch.
    pub at: u64,
}

impl Serialize for Published {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json!({ "ok": true, "id": self.id, "at": self.at }).serialize(serializer)
    }
}

/// A user, as listed by a [`Namespace`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Member {
    pub user: String,
    /// True if a client of the user is connected, or was a moment ago (`presence.grace`).
    pub online: bool,
}

impl Namespace {
    pub(super) fn new(cluster: Cluster, name: &str) -> Self {
        Self { cluster, name: name.into() }
    }

    pub(super) fn of_socket(socket: &Socket<PeerAdapter>) -> Self {
        Self::new(Cluster::of_socket(socket), socket.ns())
    }

    /// The namespace's name, such as `/game`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cluster, which gives access to other namespaces.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Adds a user to a room, even if the user is offline. All of the user's sockets receive the room's messages.
    /// Returns the number of members.
    ///
    /// # Errors
    /// `too_many_rooms` if the user has reached `limits.rooms-per-user`.
    pub async fn join(&self, user: &str, room: &str) -> Result<u64, CallError> {
        let user = parse_user(user)?;
        let room = parse_room(room)?;
        let (chat, ns) = self.wait_for_serving_node().await?;
        let user = chat.canonical_user_in(&ns, user);
        let room = chat.canonical_room(&ns, room);
        match chat.commit_external_change(Command::Grant { ns, user, room }).await?.reply {
            Reply::Joined { count } => Ok(count),
            other => Err(CallError::transient(format!("the log gave an unexpected reply: {other:?}"))),
        }
    }

    /// Removes a user and all of the user's sockets from a room. Does nothing if the user is not a member.
    ///
    /// # Errors
    /// If a name is invalid, or there is no quorum.
    pub async fn leave(&self, user: &str, room: &str) -> Result<(), CallError> {
        let user = parse_user(user)?;
        let room = parse_room(room)?;
        let (chat, ns) = self.wait_for_serving_node().await?;
        let user = chat.canonical_user_in(&ns, user);
        let room = chat.canonical_room(&ns, room);
        match chat.commit_external_change(Command::Revoke { ns, user, room }).await {
            Ok(_) | Err(ExternalChangeError::Refused(Refusal::NotMember)) => Ok(()),
            Err(why) => Err(why.into()),
        }
    }

    /// Sends a message from the server to a room. Its `user` is `null`, and it is stored like a client's message.
    ///
    /// The message is either a string or an object like the one that clients send, whose other fields are delivered
    /// with its `text`. A `mid` makes the call idempotent, and thus safe to retry.
    ///
    /// ```no_run
    /// # async fn f(game: moim::handlers::Namespace) -> Result<(), moim::handlers::CallError> {
    /// game.publish("lobby", "The round begins.").await?;
    /// game.publish("lobby", &serde_json::json!({ "text": "Ada wins.", "round": 7, "mid": "end of 7" })).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `mid_reused` if a different message used this `mid`. Without a `mid`, `retry` is false if the outcome is
    /// unknown.
    pub async fn publish(&self, room: &str, message: &(impl Serialize + ?Sized)) -> Result<Published, CallError> {
        self.post_message(User::SERVER, room, message).await
    }

    /// Like [`Namespace::publish`], but on behalf of a user, who need not be in the room.
    ///
    /// # Errors
    /// As for [`Namespace::publish`].
    pub async fn publish_as(
        &self,
        user: &str,
        room: &str,
        message: &(impl Serialize + ?Sized),
    ) -> Result<Published, CallError> {
        self.post_message(parse_user(user)?, room, message).await
    }

    async fn post_message(
        &self,
        user: User,
        room: &str,
        message: &(impl Serialize + ?Sized),
    ) -> Result<Published, CallError> {
        let json = serde_json::to_string(message).map_err(|why| CallError::refused("bad_request", why))?;
        let room = parse_room(room)?;
        let (chat, ns) = self.wait_for_serving_node().await?;
        let user = chat.canonical_user_in(&ns, user);
        let room = chat.canonical_room(&ns, room);
        let command = post_command_from_json(ns, room, user, &json, chat.settings.message_rules)?;
        let has_mid = matches!(command, Command::Post { mid: Some(_), .. });
        match chat.post_message(command, "(the application)").await {
            Ok((id, at)) => Ok(Published { id: id.to_string(), at }),
            Err(ExternalChangeError::Unavailable(why)) if !has_mid => {
                let message = format!("{why}; the message may have been sent, and can only be retried if it has a mid");
                Err(CallError { retry: false, ..CallError::transient(message) })
            }
            Err(why) => Err(why.into()),
        }
    }

    /// Sends an event to all of a user's sockets on all nodes, and returns their number. Use a tuple for several
    /// arguments, as with `socket.emit`. A client that recovers receives it in its replay, but an offline one misses it.
    ///
    /// # Errors
    /// If the event name is reserved by the chat, the data cannot be encoded as JSON, or the cluster has no quorum.
    pub async fn send_to_user(
        &self,
        user: &str,
        event: &str,
        data: &(impl Serialize + ?Sized),
    ) -> Result<usize, CallError> {
        let user = parse_user(user)?;
        let args = encode_event_arguments(event, data)?;
        let (chat, ns) = self.wait_for_serving_node().await?;
        send_emit(&chat, EmitRequest::to_user(ns, user, event.to_owned(), args)).await
    }

    /// Like [`Namespace::send_to_user`], but to all sockets that receive a chat room's messages.
    ///
    /// # Errors
    /// As for [`Namespace::send_to_user`].
    pub async fn send_to_room(
        &self,
        room: &str,
        event: &str,
        data: &(impl Serialize + ?Sized),
    ) -> Result<usize, CallError> {
        let room = parse_room(room)?;
        let args = encode_event_arguments(event, data)?;
        let (chat, ns) = self.wait_for_serving_node().await?;
        send_emit(&chat, EmitRequest::to_room(ns, room, event.to_owned(), args)).await
    }

    /// The rooms that a user is a member of, sorted by name.
    pub fn rooms(&self, user: &str) -> Vec<String> {
        let rooms = User::new(user)
            .and_then(|user| self.read_state(|state, ns| state.rooms_of_user(ns, &state.canonical_user_in(ns, user))));
        rooms.unwrap_or_default().iter().map(|room| room.as_str().to_owned()).collect()
    }

    /// The members of a room, sorted by name.
    pub fn members(&self, room: &str) -> Vec<Member> {
        let Some(room) = self.canonical_room(room) else { return Vec::new() };
        self.collect_members(|state, ns, after| state.members(ns, &room, after, STATE_READ_BATCH_ROWS))
    }

    /// The namespace's users, sorted by name: everyone who has a session or a room, or recently had a room.
    pub fn users(&self) -> Vec<Member> {
        self.collect_members(|state, ns, after| state.users_after(ns, "", after).take(STATE_READ_BATCH_ROWS).collect())
    }

    /// Reads users in batches. `read_batch` returns those after the given user.
    fn collect_members(
        &self,
        read_batch: impl Fn(&State, &command::Namespace, Option<&User>) -> Vec<User>,
    ) -> Vec<Member> {
        let mut members = Vec::new();
        let mut last = None;
        loop {
            let batch = self.read_state(|state, ns| {
                let users = read_batch(state, ns, last.as_ref());
                users.into_iter().map(|user| (state.is_online(ns, &user), user)).collect::<Vec<_>>()
            });
            let batch = batch.unwrap_or_default();
            let is_last_batch = batch.len() < STATE_READ_BATCH_ROWS;
            last = batch.last().map(|(_, user)| user.clone());
            members.extend(batch.into_iter().map(|(online, user)| Member { user: user.as_str().to_owned(), online }));
            if is_last_batch {
                return members;
            }
        }
    }

    /// True if a client of the user is connected, or was a moment ago (`presence.grace`).
    pub fn is_online(&self, user: &str) -> bool {
        let online = |user| self.read_state(|state, ns| state.is_online(ns, &state.canonical_user_in(ns, user)));
        User::new(user).and_then(online).unwrap_or(false)
    }

    /// A room's newest messages, oldest first, in the form that clients receive. Returns at most `limit` (up to 500),
    /// and only those before the message id `before` if it is given.
    pub fn history(&self, room: &str, before: Option<&str>, limit: usize) -> Vec<serde_json::Value> {
        let Some(room) = self.canonical_room(room) else { return Vec::new() };
        let before = before.and_then(|id| id.parse::<Position>().ok());
        let limit = limit.clamp(1, STATE_READ_BATCH_ROWS);
        let read = |state: &State, ns: &command::Namespace| {
            let (entries, _has_more) = state.history(ns, &room, None, before, limit, EntryKind::Message);
            entries.into_iter().map(|entry| (state.reactions(ns, &room, &entry, None), entry)).collect::<Vec<_>>()
        };
        let entries = self.read_state(read).unwrap_or_default();
        let messages = entries
            .iter()
            .map(|(reactions, entry)| server_events::message_json_with_reactions(&room, entry, reactions));
        messages.filter_map(|message| serde_json::from_str(message.get()).ok()).collect()
    }

    fn canonical_room(&self, name: &str) -> Option<Room> {
        let room = Room::new(name)?;
        self.read_state(|state, ns| state.canonical_room(ns, room))
    }

    /// Returns `None` if the node has not started, or the namespace's name is invalid.
    fn read_state<T>(&self, read: impl FnOnce(&State, &command::Namespace) -> T) -> Option<T> {
        let chat = self.cluster.chat_if_started()?;
        let ns = command::Namespace::new(&self.name)?;
        Some(chat.store.read(|state| read(state, &ns)))
    }

    /// Waits for the node to start, and checks that it serves this namespace.
    async fn wait_for_serving_node(&self) -> Result<(Chat, command::Namespace), CallError> {
        let bad_request = || CallError::refused("bad_request", invalid_name_message("a namespace", &self.name));
        let ns = command::Namespace::new(&self.name).ok_or_else(bad_request)?;
        let chat = self.cluster.wait_for_chat().await?;
        if chat.hub.serves(ns.as_str()) {
            return Ok((chat, ns));
        }
        let why = format!("{:?} is not served: give it a handler, or add it to the namespaces setting", ns.as_str());
        Err(CallError::refused("not_found", why))
    }
}

async fn send_emit(chat: &Chat, emit: EmitRequest) -> Result<usize, CallError> {
    emit.check()?;
    match emit.send(chat).await {
        Ok(response) => Ok(response.sockets),
        // The event may still be delivered, so a retry could repeat it.
        Err(ExternalChangeError::Unavailable(why)) => Err(CallError { retry: false, ..CallError::transient(why) }),
        Err(why) => Err(why.into()),
    }
}

fn parse_user(user: &str) -> Result<User, CallError> {
    User::new(user).ok_or_else(|| CallError::refused("bad_request", invalid_name_message("a user's name", user)))
}

fn parse_room(room: &str) -> Result<Room, CallError> {
    Room::new(room).ok_or_else(|| ChatRefusal::bad_room_name(room).into())
}

/// Encodes the arguments of an event as JSON. socketioxide's encoder turns a tuple into several arguments.
fn encode_event_arguments(event: &str, data: &(impl Serialize + ?Sized)) -> Result<Vec<Box<RawValue>>, CallError> {
    let bad_request = |why: &dyn std::fmt::Display| CallError::refused("bad_request", why);
    match CommonParser.encode_value(data, Some(event)).map_err(|why| bad_request(&why))? {
        Value::Str(json, None) => {
            let mut args: Vec<Box<RawValue>> = serde_json::from_str(&json).map_err(|why| bad_request(&why))?;
            // The first element is the event's name.
            args.remove(0);
            Ok(args)
        }
        _ => {
            Err(bad_request(&"binary data cannot be sent to a user or a room of the chat; emit it with a socket or io"))
        }
    }
}

from_socket!({} Namespace, Infallible, socket => Ok(Self::of_socket(socket)));
