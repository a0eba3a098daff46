//! Events that an operator or the application sends to sockets on all nodes.
//!
//! The event passes through the log, which stores it for clients that recover. Only a volatile one goes straight to the
//! nodes. A socket receives it once, however many targets match it.

use futures_util::future::join_all;
use moim_raft::{
    NodeId,
    command::{Command, Emit, EmitRecipients, EmitTargets, Namespace, Position, Room, Sid, User},
    internal, level,
    propose::TEXT_BYTES_MAX,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

use super::commit_change::ExternalChangeError;
use crate::{
    chat::{
        Chat,
        wire::{
            names::{self, UncheckedName, main_namespace},
            refusal::{ChatRefusal, EMIT_TOO_LARGE},
            server_events,
        },
    },
    json::readable_json,
    peer::{self, JsonText, PEER_QUERY_TIMEOUT, PeerRequest, PeerResponse, extension},
    protocol::reserved_names,
    session::offsets::EventEncodings,
    workarounds::recovery_offset,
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
    /// If true, the event is not stored, and a socket that is busy or disconnected misses it.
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
    /// Number of connected sockets that the event was sent to.
    pub sockets: usize,
    /// Nodes whose sockets are not counted, because they did not respond. Those sockets miss only a volatile event.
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
    /// If the request has no targets, too many or conflicting ones, an empty or reserved event name, or is too large.
    pub fn check(&self) -> Result<(), ChatRefusal> {
        self.check_with(reserved_names::is_server_only_event)
    }

    /// Converts the request for the worker routers. Fails like [`Self::check`], and also if the request names users,
    /// which only the application knows.
    pub(crate) fn for_workers(self) -> Result<WorkerEmit, ChatRefusal> {
        self.check_with(reserved_names::is_reserved_for_workers)?;
        let json = self.event_json();
        let except = self.except.unwrap_or_default();
        if !self.users.is_empty() || !except.users.is_empty() {
            return Err(ChatRefusal::invalid_request("the sockets of workers have no users; specify rooms or sids"));
        }
        let recipients = |rooms: &[Room], sids: &[Sid]| Recipients {
            rooms: rooms.iter().map(Room::to_string).collect(),
            sids: sids.iter().map(Sid::to_string).collect(),
        };
        Ok(WorkerEmit {
            to: (!self.all).then(|| recipients(&self.rooms, &self.sids)),
            except: recipients(&except.rooms, &except.sids),
            ns: self.ns,
            json,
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
        // A worker's room is stored under two names.
        let bytes = 2 * self.targets().bytes() + self.event_json().len();
        if bytes > TEXT_BYTES_MAX && !self.volatile {
            return Err(EMIT_TOO_LARGE);
        }
        match &*self.event {
            "" => Err(ChatRefusal::invalid_request("event is empty: give the name that clients listen to")),
            name if is_reserved(name) => Err(ChatRefusal::invalid_request(format!("the event {name:?} is reserved"))),
            _ => Ok(()),
        }
    }

    /// Sends a request that has passed [`Self::check`].
    pub async fn send(mut self, chat: &Chat) -> Result<EmitResponse, ExternalChangeError> {
        self.canonicalize_names(chat);
        if self.volatile || !chat.store.cluster_supports(level::STORED_EMITS) {
            return Ok(self.send_without_storing(chat).await);
        }
        let targets = self.targets();
        let emit = Box::new(Emit { targets: targets.clone(), json: self.event_json() });
        let command = Command::Emit { ns: self.ns.clone(), emit, keep_ms: chat.hub.retention_ms() };
        let position = chat.commit_external_change(command).await?.position;
        Ok(count_on_all_nodes(chat, |node| count_receivers(chat, node, position, &self.ns, &targets)).await)
    }

    async fn send_without_storing(mut self, chat: &Chat) -> EmitResponse {
        // Older nodes do not append the `null` for their clients, so until all are upgraded, every client gets it.
        let has_older_nodes = !chat.store.cluster_supports(level::OFFSET_RESTORE);
        if has_older_nodes && recovery_offset::ends_in_string(self.event_json().as_bytes()) {
            self.args.push(server_events::to_raw_json(&Value::Null));
        }
        count_on_all_nodes(chat, |node| self.send_to_node(chat, node)).await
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

    /// Like [`Self::send_locally`], but on any node. Returns `None` if the node does not respond.
    async fn send_to_node(&self, chat: &Chat, node: NodeId) -> Option<usize> {
        if node == chat.store.node() {
            return Some(self.send_locally(chat));
        }
        let request = PeerRequest::Emit(JsonText::of(self));
        let response = peer::send_peer_request(&chat.store, node, &request, PEER_QUERY_TIMEOUT).await?;
        if let PeerResponse::Emitted { sockets } = response { Some(sockets) } else { None }
    }

    /// Sends the event to the target sockets on this node, without storing it, and returns their number.
    pub fn send_locally(&self, chat: &Chat) -> usize {
        let seats = chat.seats.emit_receivers(&self.ns, &self.targets());
        let event = EventEncodings::of_emit(&self.event_json());
        for seat in &seats {
            let event = seat.choose_event_encoding(&event);
            if self.volatile {
                seat.write_volatile(event);
            } else {
                // A seat that cannot accept the event closes itself.
                _ = seat.write_unlogged(event);
            }
        }
        seats.len()
    }

    fn targets(&self) -> EmitTargets {
        let to = EmitRecipients { rooms: self.rooms.clone(), users: self.users.clone(), sids: self.sids.clone() };
        let EmitExceptions { rooms, users, sids } = self.except.clone().unwrap_or_default();
        EmitTargets { to: (!self.all).then_some(to), except: EmitRecipients { rooms, users, sids } }
    }

    /// `["name", args…]`.
    fn event_json(&self) -> String {
        let args = self.args.iter().map(|arg| readable_json(arg.get()).unwrap_or_else(|| arg.clone()));
        let packet: Vec<_> = [server_events::to_raw_json(&self.event)].into_iter().chain(args).collect();
        server_events::to_raw_json(&packet).get().to_owned()
    }
}

/// Adds up the sockets of all live nodes. `count` returns `None` for a node that does not respond.
async fn count_on_all_nodes<F: Future<Output = Option<usize>>>(
    chat: &Chat,
    count: impl Fn(NodeId) -> F,
) -> EmitResponse {
    let nodes = chat.store.read(internal::live_nodes);
    let counts = join_all(nodes.iter().map(|node| count(node.id))).await;
    let silent = nodes.into_iter().zip(&counts).filter(|(_, count)| count.is_none());
    EmitResponse {
        sockets: counts.iter().flatten().sum(),
        unreachable: silent.map(|(node, _)| node.info.name).collect(),
    }
}

/// Waits until a node has delivered the emit at `position`, so that nothing the sender does next can overtake it.
async fn count_receivers(
    chat: &Chat,
    node: NodeId,
    position: Position,
    ns: &Namespace,
    targets: &EmitTargets,
) -> Option<usize> {
    if node == chat.store.node() {
        return Some(chat.seats.emit_receivers(ns, targets).len());
    }
    peer::send_peer_request(&chat.store, node, &PeerRequest::AwaitPlay(position), PEER_QUERY_TIMEOUT).await?;
    let request = extension::Request::EmitReceivers { ns: ns.clone(), targets: targets.clone() };
    extension::count(&chat.store, node, &request, PEER_QUERY_TIMEOUT).await
}
