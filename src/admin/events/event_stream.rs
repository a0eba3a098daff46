//! `GET /v1/events`: streams cluster events as server-sent events. A `gap` event tells a reader that it missed some.
//!
//! An event's id is the log position of its command, so `Last-Event-ID` works on every node. If a command has several
//! events, only the last one carries the id, so a reader that is cut off partway receives them all again.
//!
//! A node that lacks recent events *backfills* them from its peers; see `moim_raft::events`.

use std::{convert::Infallible, fmt::Write, sync::Arc, time::Duration};

use axum::{Extension, body::Body, extract::State, response::IntoResponse};
use bytes::Bytes;
use futures_util::stream::unfold;
use http::{HeaderMap, StatusCode, header};
use moim_raft::{
    command::{ClusterEvent, Position, cluster_event_types},
    events::{EventBatch, EventCursor, EventScope},
};
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, sleep_until, timeout},
};

use crate::{
    admin::common::{
        caller::AdminCaller,
        handler_schemas::SseResponse,
        request_response::{AdminFailure, QueryParams},
    },
    auth::operators::Role,
    chat::wire::cluster_events::{ClusterEventEncoder, GAP_JSON},
    node::Node,
};

const EVENT_ENCODE_BATCH: usize = 256;
/// An idle stream sends its cursor, as an id without an event, this often. That also keeps the connection open.
const SSE_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The cursor is also sent after this many filtered-out events, or the reader's old id would cause a gap on reconnect.
const FILTERED_EVENTS_MAX: usize = 100;
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(2);
const FOLLOW_BY_DEFAULT: bool = true;
const LAST_EVENT_ID_HEADER: &str = "last-event-id";
const ONLY_NODE_EVENTS: &str = "the monitor role can read only node events: choose from the types \
                                up,down,draining,undrained,leader, or use the read role";

struct ClusterEventStream {
    node: Arc<Node>,
    caller: AdminCaller,
    new_events: watch::Receiver<()>,
    scope: EventScope,
    cursor: EventCursor,
    /// Empty means all types.
    types: Vec<String>,
    /// If false, the response ends after the events that are already known.
    follow: bool,
    opening_chunk: Option<String>,
    next_health_check: Instant,
    _reader_slot: OwnedSemaphorePermit,
}

/// `GET /v1/events?type=&after=&follow=`, with the header `Last-Event-ID`
pub async fn stream_cluster_events(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<AdminCaller>,
    headers: HeaderMap,
    params: QueryParams,
) -> Result<SseResponse, AdminFailure> {
    let types = parse_event_types(params.get("type"))?;
    let scope = EventScope::for_types(&types);
    let wants_more_than_node_events = matches!(scope, EventScope::All);
    if wants_more_than_node_events {
        caller
            .require_role(Role::Read)
            .map_err(|_| AdminFailure::new(StatusCode::FORBIDDEN, "forbidden", ONLY_NODE_EVENTS))?;
    }
    let follow = if params.get("follow").is_some() { params.is_flag_set("follow")? } else { FOLLOW_BY_DEFAULT };
    let last_seen_id = match headers.get(LAST_EVENT_ID_HEADER) {
        Some(id) => Some(id.to_str().unwrap_or_default()),
        None => params.get("after"),
    };
    let reader_slot = node
        .event_readers
        .clone()
        .try_acquire_owned()
        .map_err(|_| AdminFailure::not_executed("this node has too many event readers; use another one"))?;
    let StreamStart { cursor, missed_events } = find_stream_start(&node, scope, last_seen_id, follow).await?;
    let stream = ClusterEventStream {
        new_events: node.store.events().subscribe(),
        node,
        caller,
        scope,
        cursor: cursor.for_types(&types),
        types,
        follow,
        opening_chunk: Some(format!("{}retry: 1000\nid: {}\n\n", gap_frame_if(missed_events), cursor.after)),
        next_health_check: Instant::now() + HEALTH_CHECK_INTERVAL,
        _reader_slot: reader_slot,
    };
    let body = Body::from_stream(unfold(stream, ClusterEventStream::next_chunk));
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        // nginx would buffer the events otherwise.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok(SseResponse((headers, body).into_response()))
}

struct StreamStart {
    cursor: EventCursor,
    missed_events: bool,
}

async fn find_stream_start(
    node: &Node,
    scope: EventScope,
    last_seen_id: Option<&str>,
    follow: bool,
) -> Result<StreamStart, AdminFailure> {
    let events = node.store.events();
    match last_seen_id {
        None | Some("") if follow => Ok(StreamStart { cursor: events.cursor_at_end(scope), missed_events: false }),
        None | Some("") => {
            wait_for_backfill(node).await?;
            Ok(StreamStart { cursor: events.cursor_at_start(scope), missed_events: false })
        }
        Some(id) => {
            let position = id.parse::<Position>().map_err(|()| {
                AdminFailure::bad_request(format!(
                    "{id:?} is not an event id; expected 11 digits and lowercase letters"
                ))
            })?;
            stream_start_after(node, scope, position).await
        }
    }
}

fn gap_frame_if(missed_events: bool) -> String {
    if missed_events { format!("event: gap\ndata: {GAP_JSON}\n\n") } else { String::new() }
}

fn parse_event_types(wanted: Option<&str>) -> Result<Vec<String>, AdminFailure> {
    let wanted: Vec<String> =
        wanted.unwrap_or_default().split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    match wanted.iter().find(|name| !cluster_event_types().contains(&name.as_str())) {
        Some(other) => Err(AdminFailure::bad_request(format!(
            "there is no type {other:?}; expected one of {}",
            cluster_event_types().join(", ")
        ))),
        None => Ok(wanted),
    }
}

async fn stream_start_after(node: &Node, scope: EventScope, position: Position) -> Result<StreamStart, AdminFailure> {
    let events = node.store.events();

    // If the reader is ahead, this node may merely be lagging, so it catches up first. A position that is still ahead
    // must come from another cluster, and the reader gets only new events.
    let is_ahead = || position > node.store.read(|state| state.position());
    if is_ahead() {
        let has_caught_up = node.store.linearizable().await.is_ok();
        if has_caught_up && is_ahead() {
            return Ok(StreamStart { cursor: events.cursor_at_end(scope), missed_events: true });
        }
    }

    // A backfill may still bring the events that the reader needs.
    if position < events.cursor_at_start(scope).after {
        wait_for_backfill(node).await?;
    }
    let oldest = events.cursor_at_start(scope);
    if position < oldest.after {
        return Ok(StreamStart { cursor: oldest, missed_events: true });
    }

    // This cluster never used a skipped position, so the reader saw it in a history that has been lost.
    let missed_events = node.store.read(|state| state.is_skipped_position(position));
    Ok(StreamStart { cursor: EventCursor::after(position), missed_events })
}

/// Waits until this node has fetched all events that its peers have, so that any reported gap is real.
async fn wait_for_backfill(node: &Node) -> Result<(), AdminFailure> {
    let is_complete =
        timeout(BACKFILL_TIMEOUT, node.store.events().due_backfill().wait_for(Option::is_none)).await.is_ok();
    let why = "this node is still fetching older events from the others; use another one";
    if is_complete { Ok(()) } else { Err(AdminFailure::not_executed(why)) }
}

impl ClusterEventStream {
    /// Waits for the next events and encodes them. Returns `None` to end the stream.
    async fn next_chunk(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        if let Some(opening_chunk) = self.opening_chunk.take() {
            return Some((Ok(opening_chunk.into()), self));
        }
        let began = Instant::now();
        let mut filtered_out = 0;
        loop {
            // Mark before reading, so that an event that arrives after the read still ends the wait below.
            self.new_events.mark_unchanged();
            if !self.caller.has_valid_token(&self.node) || (self.follow && self.fails_periodic_health_check()) {
                return None;
            }
            // The `?` ends the stream if this node has skipped events that another node may have.
            let batch = self.node.store.events().read(self.scope, &mut self.cursor, EVENT_ENCODE_BATCH)?;
            let text = self.encode_batch(&batch);
            if !text.is_empty() {
                return Some((Ok(text.into()), self));
            }
            filtered_out += batch.events.len();
            let is_cursor_due = filtered_out >= FILTERED_EVENTS_MAX || began.elapsed() >= SSE_KEEPALIVE_INTERVAL;
            if self.follow && is_cursor_due {
                return Some((Ok(format!("id: {}\n\n", self.cursor.after).into()), self));
            }
            let may_have_more = !batch.events.is_empty();
            if may_have_more {
                continue;
            }
            if !self.follow {
                return None;
            }
            // The tokens or the health may change without an event, so wake up to check them too.
            tokio::select! {
                _ = self.new_events.changed() => {}
                () = self.node.operators.changed() => {}
                () = sleep_until(self.next_health_check) => {}
                () = self.node.sessions.stopping.cancelled() => return None,
            }
        }
    }

    /// Checks readiness only at intervals, because it takes several locks.
    fn fails_periodic_health_check(&mut self) -> bool {
        if Instant::now() < self.next_health_check {
            return false;
        }
        self.next_health_check = Instant::now() + HEALTH_CHECK_INTERVAL;
        !self.node.health.not_ready_reasons().is_empty()
    }

    fn encode_batch(&self, batch: &EventBatch) -> String {
        let mut text = gap_frame_if(batch.missed);
        let is_wanted = |event: &&Arc<ClusterEvent>| {
            self.types.is_empty() || self.types.iter().any(|name| name == event.kind.name())
        };
        let wanted: Vec<&Arc<ClusterEvent>> = batch.events.iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            return text;
        }
        let encoder = ClusterEventEncoder::new(&self.node.store);
        for (i, event) in wanted.iter().enumerate() {
            let is_last_of_command = wanted.get(i + 1).is_none_or(|next| next.position != event.position);
            if is_last_of_command {
                writeln!(text, "id: {}", event.position).expect("writing to a String cannot fail");
            }
            // User-supplied JSON may contain line breaks between values, which would end the `data` field.
            let data = encoder.json(event).replace(['\n', '\r'], " ");
            write!(text, "event: {}\ndata: {data}\n\n", event.kind.name()).expect("writing to a String cannot fail");
        }
        text
    }
}
