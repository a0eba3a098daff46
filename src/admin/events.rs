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
    command::{MessageChange, Position, RoomEntry, Unseated, What as Entry},
};
use serde_json::{Value, json};
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::timeout,
};

use super::{
    access::Caller,
    answer::{AdminFailure, Params},
    typed::EventStream,
};
use crate::{
    chat::wire::server_events,
    node::Node,
    observe::{
        events,
        events::{ClusterEvent, Cursor, Happening, Scope},
    },
};

/// Number of events that are encoded at once.
const CHUNK: usize = 256;
/// Idle time after which the reader is sent its current cursor, which also keeps the connection open.
const SILENCE: Duration = Duration::from_secs(10);
const ID: &str = "last-event-id";

/// State of one event stream, with its cursor.
struct EventReader {
    node: Arc<Node>,
    caller: Caller,
    news: watch::Receiver<u64>,
    place: Cursor,
    types: Vec<String>,
    /// False if the response ends after the events that are known now.
    follow: bool,
    /// Written before anything else.
    first: Option<String>,
    _permit: OwnedSemaphorePermit,
}

/// `GET /v1/events?type=&after=&follow=`, with the header `Last-Event-ID`
pub async fn events(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    params: Params,
) -> Result<EventStream, AdminFailure> {
    let types = types(params.get("type"))?;
    let scope = Scope::of(&types);
    let follow = params.get("follow").is_none() || params.flag("follow")?;
    let asked = match headers.get(ID) {
        Some(id) => Some(id.to_str().unwrap_or_default()),
        None => params.get("after"),
    };
    let permit = node.records.events.readers.clone().try_acquire_owned().map_err(|_| {
        AdminFailure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            "this node has too many readers of events; use another one",
        )
    })?;
    if !node.records.events.has_begun() {
        return Err(AdminFailure::unavailable("this node is starting, and knows no events yet; use another one"));
    }
    let news = node.records.events.news();
    let (place, missed) = match asked {
        None | Some("") if follow => (node.records.events.now(scope), false),
        None | Some("") => (node.records.events.oldest(scope), false),
        Some(id) => {
            let position = id.parse::<Position>().map_err(|()| {
                AdminFailure::bad_request(format!("{id:?} is no id of an event; it has 11 digits and small letters"))
            })?;
            place_after(&node, scope, position).await
        }
    };
    let mut first = format!("retry: 1000\nid: {}\n\n", place.after);
    if missed {
        first.insert_str(0, GAP);
    }
    let reader = EventReader { node, caller, news, place, types, follow, first: Some(first), _permit: permit };
    let body = Body::from_stream(unfold(reader, EventReader::next));
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        // nginx would buffer the events otherwise.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok(EventStream((headers, body).into_response()))
}

const GAP: &str = "event: gap\ndata: {\"why\":\"events between the last one and the next are not kept any more\"}\n\n";

fn types(wanted: Option<&str>) -> Result<Vec<String>, AdminFailure> {
    let wanted: Vec<String> =
        wanted.unwrap_or_default().split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    match wanted.iter().find(|name| !events::NAMES.contains(&&***name)) {
        Some(other) => {
            Err(AdminFailure::bad_request(format!("there is no type {other:?}, but {}", events::NAMES.join(", "))))
        }
        None => Ok(wanted),
    }
}

/// Returns the cursor after a position, and whether events were missed. This node may lag behind the one that the
/// reader comes from. A position that is ahead of the whole cluster belongs to another cluster, so the reader gets only
/// new events.
async fn place_after(node: &Node, scope: Scope, position: Position) -> (Cursor, bool) {
    let known = || node.store.read(|state| state.position());
    if position > known() && node.store.linearizable().await.is_ok() && position > known() {
        return (node.records.events.now(scope), true);
    }
    match node.records.events.after(scope, position) {
        (_, true) => (node.records.events.oldest(scope), true),
        found => found,
    }
}

impl EventReader {
    /// Waits for the next events and encodes them. Ends when the node stops, or the caller's token is no longer valid.
    async fn next(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        if let Some(first) = self.first.take() {
            return Some((Ok(first.into()), self));
        }
        loop {
            self.news.mark_unchanged();
            if !self.caller.is_valid(&self.node) {
                return None;
            }
            let read = self.node.records.events.read(&mut self.place, CHUNK);
            let text = self.encode(&read);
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
                    _ = self.news.changed() => {}
                    () = self.node.operators.changed() => {}
                }
            };
            match stopping.run_until_cancelled(timeout(SILENCE, woken)).await? {
                Ok(()) => {}
                Err(_) => return Some((Ok(format!("id: {}\n\n", self.place.after).into()), self)),
            }
        }
    }

    fn encode(&self, read: &events::ReadEvents) -> String {
        let mut text = if read.missed { GAP.to_owned() } else { String::new() };
        let is_wanted = |event: &&Arc<ClusterEvent>| {
            self.types.is_empty() || self.types.iter().any(|name| name == event.what.name())
        };
        let wanted: Vec<&Arc<ClusterEvent>> = read.events.iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            return text;
        }
        let names = self.names();
        for (i, event) in wanted.iter().enumerate() {
            if wanted.get(i + 1).is_none_or(|next| next.position != event.position) {
                writeln!(text, "id: {}", event.position).expect("a text can grow");
            }
            // Users' JSON may have line breaks between its values, and a line break would end the data.
            let data = data(event, &names).replace(['\n', '\r'], " ");
            write!(text, "event: {}\ndata: {data}\n\n", event.what.name()).expect("a text can grow");
        }
        text
    }

    fn names(&self) -> HashMap<NodeId, String> {
        let nodes = self.node.store.read(|state| state.nodes());
        nodes.into_iter().map(|node| (node.id, node.info.name)).collect()
    }
}

/// The event's data, as JSON.
fn data(event: &ClusterEvent, names: &HashMap<NodeId, String>) -> String {
    let name = |node: &NodeId| names.get(node).cloned().unwrap_or_else(|| node.to_string());
    let at = event.at;
    // Messages and their changes have the form in which clients get them, with the namespace in front.
    let in_ns = |ns, body: &str| format!("{{\"ns\":{},{}", json!(ns), body.trim_start_matches('{'));
    match &event.what {
        Happening::Entry { ns, room, entry } if entry.what.message().is_some() => {
            in_ns(ns, server_events::message(room, entry).get())
        }
        Happening::Changed { ns, room, change } => match (&**change, server_events::change(room, change, false).1) {
            (MessageChange::Edited { .. }, message) => in_ns(ns, message.get()),
            (MessageChange::Reacted { .. }, body) => in_ns(ns, &format!("\"at\":{at},{}", &body.get()[1..])),
        },
        Happening::Entry { ns, room, entry: RoomEntry { what: Entry::Deleted { message }, .. } } => {
            json!({ "at": at, "ns": ns, "room": room, "id": message.to_string() }).to_string()
        }
        Happening::Entry { ns, room, entry: RoomEntry { position, user, .. } } => {
            json!({ "at": at, "ns": ns, "room": room, "user": user, "id": position.to_string() }).to_string()
        }
        Happening::Attached { ns, user, sid, node, resumed, gap_ms } => {
            let mut data = json!({ "at": at, "ns": ns, "user": user, "sid": sid, "node": name(node) });
            if *resumed {
                data["gap_ms"] = json!(gap_ms);
            }
            data.to_string()
        }
        Happening::Detached { ns, user, sid, why } => {
            let mut data = json!({ "at": at, "ns": ns, "user": user, "sid": sid });
            if let Some(why) = ended_by(*why) {
                data["by"] = Value::from(why);
            }
            data.to_string()
        }
        Happening::Up(node) | Happening::Down(node) | Happening::Draining(node, _) => {
            json!({ "at": at, "node": name(node) }).to_string()
        }
        Happening::Leader { term, node } => {
            json!({ "at": at, "node": node.as_ref().map(name), "term": term }).to_string()
        }
    }
}

/// Party that closed a session, for the field `by`. `None` if the session was not closed.
fn ended_by(why: Unseated) -> Option<&'static str> {
    match why {
        Unseated::Closed => Some("client"),
        Unseated::Disconnected => Some("operator"),
        Unseated::Evicted => Some("server"),
        Unseated::Lost | Unseated::Resumed | Unseated::Expired => None,
    }
}
