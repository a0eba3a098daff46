//! Events that an operator or the application sends to sockets on all nodes.
//!
//! The event bypasses the log, so a client that is away misses it. A socket receives it once, however many targets
//! match it. A client that supports recovery would mistake a trailing string argument for its offset, so a `null` is
//! appended for it.

use std::collections::HashSet;

use futures_util::future::join_all;
use moim_raft::{
    NodeId,
    command::{Namespace, Room, Sid, User},
    internal, level,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

use crate::{
    chat::{
        Chat,
        wire::{
            names::{self, UncheckedName, main_namespace},
            refusal::ChatRefusal,
            server_events,
        },
    },
    json::readable_json,
    peer::{self, JsonText, PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse},
    protocol::reserved_names,
    session::offsets::EventEncodings,
    socketio::EncodedEvent,
    workers::operator_request::{Recipients, WorkerEmit},
};

/// Maximum total number of rooms, users and sids in one request.
const EMIT_TARGETS_MAX: usize = 1000;

/// The request body: either `all`, or any of `rooms`, `users` and `sids`. Nodes forward it in the same form.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Emit")]
pub struct EmitRequest {
    #[serde(default = "main_namespace")]
    ns: Namespace,
    /// Chat rooms or worker rooms. The event goes to every socket that receives their messages.
    #[serde(default, deserialize_with = "names::deserialize_rooms")]
    #[schemars(with = "Vec<UncheckedName>", length(max = EMIT_TARGETS_MAX))]
    rooms: Vec<Room>,
    #[serde(default, deserialize_with = "names::deserialize_users")]
    #[schemars(with = "Vec<UncheckedName>", length(max = EMIT_TARGETS_MAX))]
    users: Vec<User>,
    #[serde(default)]
    #[schemars(length(max = EMIT_TARGETS_MAX))]
    sids: Vec<Sid>,
    /// Send to every socket in the namespace. Omitted if false, so that older nodes can read all other requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    all: bool,
    /// Sockets to exclude. Older nodes refuse a request that has this field.
    #[serde(default, skip_serializing_if = "excludes_nobody")]
    except: Option<EmitExceptions>,
    #[schemars(length(min = 1))]
    event: String,
    /// The event's arguments, which can be any JSON.
    #[serde(default)]
    args: Vec<Box<RawValue>>,
    /// If true, a busy socket may miss the event. Otherwise the event waits in the socket's queue.
    #[serde(default)]
    volatile: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, expecting = "an object with rooms, users or sids")]
#[schemars(rename = "Except")]
struct EmitExceptions {
    #[serde(deserialize_with = "names::deserialize_rooms")]
    #[schemars(with = "Vec<UncheckedName>", length(max = EMIT_TARGETS_MAX))]
    rooms: Vec<Room>,
    #[serde(deserialize_with = "names::deserialize_users")]
    #[schemars(with = "Vec<UncheckedName>", length(max = EMIT_TARGETS_MAX))]
    users: Vec<User>,
    #[schemars(length(max = EMIT_TARGETS_MAX))]
    sids: Vec<Sid>,
}

fn excludes_nobody(except: &Option<EmitExceptions>) -> bool {
    except.as_ref().is_none_or(|except| except.rooms.is_empty() && except.users.is_empty() && except.sids.is_empty())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Emitted")]
pub struct EmitResponse {
    /// Number of sockets that the event was sent to.
    pub sockets: usize,
    /// Nodes that did not respond, or were still resuming their clients after an upgrade in place.
    pub unreachable: Vec<String>,
}

impl EmitRequest {
    pub fn to_user(ns: Namespace, user: User, event: String, args: Vec<Box<RawValue>>) -> Self {
        let rooms = Vec::new();
        let sids = Vec::new();
        Self { ns, rooms, users: vec![user], sids, all: false, except: None, event, args, volatile: false }
    }

    pub fn to_room(ns: Namespace, room: Room, event: String, args: Vec<Box<RawValue>>) -> Self {
        let users = Vec::new();
        let sids = Vec::new();
        Self { ns, rooms: vec![room], users, sids, all: false, except: None, event, args, volatile: false }
    }

    pub fn ns(&self) -> &Namespace {
        &self.ns
    }

    /// # Errors
    /// If the request has no targets, too many or conflicting ones, or an empty or reserved event name.
    pub fn check(&self) -> Result<(), ChatRefusal> {
        self.check_with(reserved_names::is_server_only_event)
    }

    /// Converts the request for the worker routers. Fails like [`Self::check`], and also if the request names users,
    /// which only the application knows.
    pub(crate) fn for_workers(self) -> Result<WorkerEmit, ChatRefusal> {
        self.check_with(reserved_names::is_reserved_for_workers)?;
        let except = self.except.unwrap_or_default();
        if !self.users.is_empty() || !except.users.is_empty() {
            return Err(ChatRefusal::invalid_request("the sockets of workers have no users; specify rooms or sids"));
        }
        let recipients = |rooms: &[Room], sids: &[Sid]| Recipients {
            rooms: rooms.iter().map(Room::to_string).collect(),
            sids: sids.iter().map(Sid::to_string).collect(),
        };
        let args = self.args.into_iter().map(|arg| readable_json(arg.get()).unwrap_or(arg));
        let packet: Vec<_> = [server_events::to_raw_json(&self.event)].into_iter().chain(args).collect();
        Ok(WorkerEmit {
            to: (!self.all).then(|| recipients(&self.rooms, &self.sids)),
            except: recipients(&except.rooms, &except.sids),
            ns: self.ns,
            json: server_events::to_raw_json(&packet).get().to_owned(),
            volatile: self.volatile,
        })
    }

    fn check_with(&self, is_reserved: fn(&str) -> bool) -> Result<(), ChatRefusal> {
        let targets = self.rooms.len() + self.users.len() + self.sids.len();
        if targets == 0 && !self.all {
            return Err(ChatRefusal::invalid_request(
                "specify rooms, users or sids to send it to, or set \"all\": true",
            ));
        }
        if targets > 0 && self.all {
            return Err(ChatRefusal::invalid_request("specify either \"all\": true, or rooms, users and sids"));
        }
        if targets > EMIT_TARGETS_MAX {
            return Err(ChatRefusal::invalid_request(format!(
                "at most {EMIT_TARGETS_MAX} rooms, users and sids in one request"
            )));
        }
        if let Some(except) = &self.except
            && except.rooms.len() + except.users.len() + except.sids.len() > EMIT_TARGETS_MAX
        {
            return Err(ChatRefusal::invalid_request(format!(
                "except can list at most {EMIT_TARGETS_MAX} rooms, users and sids"
            )));
        }
        match &*self.event {
            "" => Err(ChatRefusal::invalid_request("event is empty: give the name that clients listen to")),
            name if is_reserved(name) => Err(ChatRefusal::invalid_request(format!("the event {name:?} is reserved"))),
            _ => Ok(()),
        }
    }

    pub async fn send(mut self, chat: &Chat) -> Result<EmitResponse, ChatRefusal> {
        self.check()?;
        self.args = self.args.into_iter().map(|arg| readable_json(arg.get()).unwrap_or(arg)).collect();
        self.canonicalize_names(chat);
        // Older nodes do not append the `null` for their clients, so until all are upgraded, every client gets it.
        let has_older_nodes = !chat.store.cluster_supports(level::OFFSET_RESTORE);
        if has_older_nodes && self.encode_event().with_trailing_null().is_some() {
            self.args.push(server_events::to_raw_json(&Value::Null));
        }

        let live = chat.store.read(internal::live_nodes).into_iter();
        let sends = live.map(|node| {
            let emit = self.clone();
            async move {
                let sockets = if node.id == chat.store.node() {
                    Some(emit.send_locally(chat))
                } else {
                    emit.send_to_node(chat, node.id).await
                };
                sockets.ok_or(node.info.name)
            }
        });

        let mut sockets = 0;
        let mut unreachable = Vec::new();
        for result in join_all(sends).await {
            match result {
                Ok(count) => sockets += count,
                Err(name) => unreachable.push(name),
            }
        }
        Ok(EmitResponse { sockets, unreachable })
    }

    fn canonicalize_names(&mut self, chat: &Chat) {
        let canonicalize = |rooms: &mut [Room], users: &mut [User]| {
            for room in rooms {
                *room = chat.canonical_room(&self.ns, room.clone());
            }
            for user in users {
                *user = chat.canonical_user_in(&self.ns, user.clone());
            }
        };
        if let Some(except) = &mut self.except {
            canonicalize(&mut except.rooms, &mut except.users);
        }
        canonicalize(&mut self.rooms, &mut self.users);
    }

    /// Like [`Self::send_locally`], but on another node. Returns `None` if the node does not respond.
    async fn send_to_node(self, chat: &Chat, node: NodeId) -> Option<usize> {
        let response =
            peer::send_peer_request(&chat.store, node, &PeerRequest::Emit(JsonText::of(&self)), PEER_QUERY_TIMEOUT)
                .await?;
        if let PeerResponse::Emitted { sockets } = response { Some(sockets) } else { None }
    }

    /// Sends the event to the target sockets on this node, and returns their number.
    pub fn send_locally(self, chat: &Chat) -> usize {
        let mut seats: Vec<_> = if self.all {
            chat.seats.all().into_iter().filter(|seat| seat.ns == self.ns).collect()
        } else {
            chat.seats.by_rooms_users_or_sids(&self.ns, &self.rooms, &self.users, &self.sids)
        };
        if let Some(EmitExceptions { rooms, users, sids }) = &self.except {
            let excepted = chat.seats.by_rooms_users_or_sids(&self.ns, rooms, users, sids);
            let excepted: HashSet<&Sid> = excepted.iter().map(|seat| &seat.holder.sid).collect();
            seats.retain(|seat| !excepted.contains(&seat.holder.sid));
        }

        let plain = self.encode_event();
        // The event has no offset. Clients that expect one get the trailing `null` instead.
        let with_offset = plain.with_trailing_null().unwrap_or_else(|| plain.clone());
        let event = EventEncodings { with_offset, plain };
        for seat in &seats {
            let event = seat.choose_event_encoding(&event);
            if self.volatile {
                seat.write_volatile(event);
            } else {
                // A seat that cannot accept the event closes itself. Its client reconnects and recovers, but misses
                // this event.
                _ = seat.write_unlogged(event);
            }
        }
        seats.len()
    }

    fn encode_event(&self) -> EncodedEvent {
        EncodedEvent::new(&self.event, &self.args.iter().map(|arg| &**arg).collect::<Vec<_>>())
    }
}
