//! `GET /v1/events`: what happens in the cluster, as server-sent events.
//!
//! The id of an event is the position of its command, so `Last-Event-ID` works on every node. A command may have several
//! events. Only the last one of them carries the id, so a reader that is cut off between them gets all of them again.

use std::{collections::HashMap, convert::Infallible, fmt::Write, sync::Arc, time::Duration};

use axum::{Extension, body::Body, extract::State, response::IntoResponse};
use bytes::Bytes;
use futures_util::stream::unfold;
use http::{HeaderMap, StatusCode, header};
use moim_raft::{
    NodeId,
    command::{MemberRoom, MessageChange, Position, Reactions, RoomEntry, RoomEntryBody as Entry, UnseatReason},
};
use serde_json::{Value, json};
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::timeout,
};

use super::{
    access_control::AdminCaller,
    handler_schemas::SseResponse,
    request_response::{AdminFailure, QueryParams},
};
use crate::{
    chat::wire::server_events,
    node::Node,
    observe::{
        events,
        events::{ClusterEvent, ClusterEventCursor, ClusterEventKind, ClusterEventScope},
    },
};

/// Number of events that are encoded at once.
const EVENT_ENCODE_BATCH: usize = 256;
/// Idle time after which the reader is sent its current cursor, which also keeps the connection open.
const SSE_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const LAST_EVENT_ID_HEADER: &str = "last-event-id";

/// State of one event stream, with its cursor.
struct ClusterEventStream {
    node: Arc<Node>,
    caller: AdminCaller,
    new_events: watch::Receiver<u64>,
    cursor: ClusterEventCursor,
    types: Vec<String>,
    /// False if the response ends after the events that are known now.
    follow: bool,
    /// Written before anything else.
    preamble: Option<String>,
    _permit: OwnedSemaphorePermit,
}

/// `GET /v1/events?type=&after=&follow=`, with the header `Last-Event-ID`
pub async fn stream_cluster_events(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<AdminCaller>,
    headers: HeaderMap,
    params: QueryParams,
) -> Result<SseResponse, AdminFailure> {
    let types = parse_event_types(params.get("type"))?;
    let scope = ClusterEventScope::for_types(&types);
    let follow = params.get("follow").is_none() || params.is_flag_set("follow")?;
    let last_id = match headers.get(LAST_EVENT_ID_HEADER) {
        Some(id) => Some(id.to_str().unwrap_or_default()),
        None => params.get("after"),
    };
    let permit = node.observers.events.readers.clone().try_acquire_owned().map_err(|_| {
        AdminFailure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "this node has too many readers of events; use another one",
        )
    })?;
    if !node.observers.events.has_seen_a_command() {
        return Err(AdminFailure::service_unavailable(
            "this node is starting, and knows no events yet; use another one",
        ));
    }
    let new_events = node.observers.events.subscribe();
    let (cursor, missed) = match last_id {
        None | Some("") if follow => (node.observers.events.cursor_at_end(scope), false),
        None | Some("") => (node.observers.events.cursor_at_start(scope), false),
        Some(id) => {
            let position = id.parse::<Position>().map_err(|()| {
                AdminFailure::bad_request(format!("{id:?} is no id of an event; it has 11 digits and small letters"))
            })?;
            event_cursor_after(&node, scope, position).await
        }
    };
    let mut preamble = format!("retry: 1000\nid: {}\n\n", cursor.after);
    if missed {
        preamble.insert_str(0, MISSED_EVENTS_SSE_FRAME);
    }
    let reader = ClusterEventStream {
        node,
        caller,
        new_events,
        cursor,
        types,
        follow,
        preamble: Some(preamble),
        _permit: permit,
    };
    let body = Body::from_stream(unfold(reader, ClusterEventStream::next_chunk));
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        // nginx would buffer the events otherwise.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok(SseResponse((headers, body).into_response()))
}

const MISSED_EVENTS_SSE_FRAME: &str =
    "event: gap\ndata: {\"why\":\"events between the last one and the next are not kept any more\"}\n\n";

fn parse_event_types(wanted: Option<&str>) -> Result<Vec<String>, AdminFailure> {
    let wanted: Vec<String> =
        wanted.unwrap_or_default().split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    match wanted.iter().find(|name| !events::CLUSTER_EVENT_TYPE_NAMES.contains(&&***name)) {
        Some(other) => Err(AdminFailure::bad_request(format!(
            "there is no type {other:?}, but {}",
            events::CLUSTER_EVENT_TYPE_NAMES.join(", ")
        ))),
        None => Ok(wanted),
    }
}

/// Returns the cursor after a position, and whether events were missed. This node may lag behind the one that the
/// reader comes from. A position that is ahead of the whole cluster belongs to another cluster, so the reader gets only
/// new events.
async fn event_cursor_after(node: &Node, scope: ClusterEventScope, position: Position) -> (ClusterEventCursor, bool) {
    let known = || node.store.read(|state| state.position());
    if position > known() && node.store.linearizable().await.is_ok() && position > known() {
        return (node.observers.events.cursor_at_end(scope), true);
    }
    match node.observers.events.cursor_after(scope, position) {
        (_, true) => (node.observers.events.cursor_at_start(scope), true),
        found => found,
    }
}

impl ClusterEventStream {
    /// Waits for the next events and encodes them. Ends when the node stops, or the caller's token is no longer valid.
    async fn next_chunk(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        if let Some(preamble) = self.preamble.take() {
            return Some((Ok(preamble.into()), self));
        }
        loop {
            self.new_events.mark_unchanged();
            if !self.caller.has_valid_token(&self.node) {
                return None;
            }
            let read = self.node.observers.events.read(&mut self.cursor, EVENT_ENCODE_BATCH);
            let text = self.encode_batch(&read);
            if !text.is_empty() {
                return Some((Ok(text.into()), self));
            }
            if !read.events.is_empty() {
                continue;
            }
            if !self.follow {
                return None;
            }
            let stopping = self.node.chat.stopping.clone();
            let woken = async {
                tokio::select! {
                    _ = self.new_events.changed() => {}
                    () = self.node.operators.changed() => {}
                }
            };
            match stopping.run_until_cancelled(timeout(SSE_KEEPALIVE_INTERVAL, woken)).await? {
                Ok(()) => {}
                Err(_) => return Some((Ok(format!("id: {}\n\n", self.cursor.after).into()), self)),
            }
        }
    }

    fn encode_batch(&self, read: &events::ClusterEventBatch) -> String {
        let mut text = if read.missed { MISSED_EVENTS_SSE_FRAME.to_owned() } else { String::new() };
        let is_wanted = |event: &&Arc<ClusterEvent>| {
            self.types.is_empty() || self.types.iter().any(|name| name == event.kind.name())
        };
        let wanted: Vec<&Arc<ClusterEvent>> = read.events.iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            return text;
        }
        let names = self.node_names();
        for (i, event) in wanted.iter().enumerate() {
            if wanted.get(i + 1).is_none_or(|next| next.position != event.position) {
                writeln!(text, "id: {}", event.position).expect("a text can grow");
            }
            // Users' JSON may have line breaks between its values, and a line break would end the data.
            let data = cluster_event_json(event, &names).replace(['\n', '\r'], " ");
            write!(text, "event: {}\ndata: {data}\n\n", event.kind.name()).expect("a text can grow");
        }
        text
    }

    fn node_names(&self) -> HashMap<NodeId, String> {
        let nodes = self.node.store.read(|state| state.nodes());
        nodes.into_iter().map(|node| (node.id, node.info.name)).collect()
    }
}

/// The event's data, as JSON.
fn cluster_event_json(event: &ClusterEvent, names: &HashMap<NodeId, String>) -> String {
    let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.to_string());
    let at = event.at;
    // Messages and their changes have the form in which clients get them, with the namespace in front.
    match &event.kind {
        ClusterEventKind::Entry { ns, room, entry } if entry.what.message().is_some() => {
            server_events::encode_message(Some(ns), room, entry, &Reactions::default()).to_string()
        }
        ClusterEventKind::Changed { ns, room, change } => match &**change {
            MessageChange::Edited { message, reactions } => {
                server_events::encode_message(Some(ns), room, message, reactions).to_string()
            }
            MessageChange::Reacted { .. } => {
                let (_, body) = server_events::message_change_event(room, change, false);
                format!("{{\"ns\":{},\"at\":{at},{}", json!(ns), &body.get()[1..])
            }
        },
        ClusterEventKind::Membership { ns, user, room, id, .. } => {
            let mut data = json!({ "at": at, "ns": ns, "room": room.name(), "user": user, "id": id.to_string() });
            if let MemberRoom::Conversation { with, .. } = room {
                data["with"] = json!(with);
            }
            data.to_string()
        }
        ClusterEventKind::Blocked { ns, user, other, removed } => {
            json!({ "at": at, "ns": ns, "user": user, "other": other, "removed": removed }).to_string()
        }
        ClusterEventKind::Entry { ns, room, entry: RoomEntry { what: Entry::Deleted { message }, .. } } => {
            json!({ "at": at, "ns": ns, "room": room, "id": message.to_string() }).to_string()
        }
        ClusterEventKind::Entry { ns, room, entry: RoomEntry { position, user, .. } } => {
            json!({ "at": at, "ns": ns, "room": room, "user": user, "id": position.to_string() }).to_string()
        }
        ClusterEventKind::Attached { ns, user, sid, node, resumed, gap_ms } => {
            let mut data = json!({ "at": at, "ns": ns, "user": user, "sid": sid, "node": name(node) });
            if *resumed {
                data["gap_ms"] = json!(gap_ms);
            }
            data.to_string()
        }
        ClusterEventKind::Detached { ns, user, sid, why } => {
            let mut data = json!({ "at": at, "ns": ns, "user": user, "sid": sid });
            if let Some(why) = session_closed_by(*why) {
                data["by"] = Value::from(why);
            }
            data.to_string()
        }
        ClusterEventKind::Up(node) | ClusterEventKind::Down(node) | ClusterEventKind::Draining(node, _) => {
            json!({ "at": at, "node": name(node) }).to_string()
        }
        ClusterEventKind::Erased => String::new(),
        ClusterEventKind::Leader { term, node } => {
            json!({ "at": at, "node": node.as_ref().map(name), "term": term }).to_string()
        }
    }
}

/// Party that closed a session, for the field `by`. `None` if the session was not closed.
fn session_closed_by(why: UnseatReason) -> Option<&'static str> {
    match why {
        UnseatReason::Closed => Some("client"),
        UnseatReason::Disconnected => Some("operator"),
        UnseatReason::Evicted => Some("server"),
        UnseatReason::Lost | UnseatReason::Resumed | UnseatReason::Expired => None,
    }
}
