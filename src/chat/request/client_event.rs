//! A client's event: as it waits in its socket's queue, and as the chat reads it.

use std::sync::Arc;

use serde_json::value::RawValue;
use socketioxide::{
    handler::{FromMessageParts, Value},
    socket::Socket,
};

use super::backend_hooks::HookJob;
use crate::{
    chat::app::socket_handlers::HandlerJobs,
    json,
    socketio::{AckHandle, PeerAdapter},
    workarounds::event_name_escapes,
};

/// An event in a socket's queue. A graceful shutdown waits until its jobs are dropped.
pub(super) struct QueuedEvent {
    pub socket: Arc<Socket<PeerAdapter>>,
    pub data: Value,
    /// The ack id, if the client requested an ack.
    pub id: Option<i64>,
    /// Set if the application has any handlers.
    pub handler_jobs: Option<HandlerJobs>,
    /// Set if the event goes to the backend.
    pub hook_job: Option<HookJob>,
}

impl QueuedEvent {
    /// The event's size in the seat's backlog. Never zero, because a backlog of zero bytes means that the seat is idle.
    pub fn size(&self) -> usize {
        event_bytes(&self.data).max(1)
    }

    pub fn may_reach_application(&self) -> bool {
        self.handler_jobs.is_some() || self.hook_job.is_some()
    }

    pub fn into_client_event(self) -> ClientEvent {
        ClientEvent::new(&self.socket, self.data, self.id)
    }
}

/// An event for the chat, which accepts only JSON.
pub struct ClientEvent {
    /// `["name", args…]`.
    pub json: String,
    pub is_binary: bool,
    pub ack: AckHandle,
}

impl ClientEvent {
    /// `id` is the ack id, if the client requested an ack.
    pub fn new(socket: &Arc<Socket<PeerAdapter>>, mut data: Value, id: Option<i64>) -> Self {
        let Ok(ack) = AckHandle::from_message_parts(socket, &mut data, &id);
        let (json, is_binary) = match data {
            Value::Str(text, attachments) => (text.into(), attachments.is_some()),
            Value::Bytes(_) => (String::new(), true),
        };
        Self { json, is_binary, ack }
    }
}

/// Restores an event name that [`event_name_escapes`] marked. The text is always copied, because it is a slice of a
/// read buffer or a request body, all of which would otherwise stay in memory while the event is queued.
pub(super) fn copy_without_name_mark(data: Value) -> Value {
    match data {
        Value::Str(text, attachments) => {
            Value::Str(event_name_escapes::strip_event_name_mark(&text).into_owned().into(), attachments)
        }
        bytes => bytes,
    }
}

/// An event's size, including attachments.
pub fn event_bytes(data: &Value) -> usize {
    match data {
        Value::Str(text, attachments) => {
            text.len() + attachments.iter().flatten().map(|attachment| attachment.len()).sum::<usize>()
        }
        Value::Bytes(bytes) => bytes.len(),
    }
}

pub(super) fn event_name(data: &Value) -> String {
    let (name, _) = event_name_and_payload(data.as_str().map_or("", |json| json.as_str()));
    name
}

/// Returns the name and the first argument of an event, `["name", args…]`. A name that is not a string is converted to
/// text.
pub fn event_name_and_payload(json: &str) -> (String, Option<&str>) {
    let args: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    let name = args.first().map(|name| json::name_from_json(name.get()).unwrap_or_else(|_| name.get().to_owned()));
    (name.unwrap_or_default(), args.get(1).map(|payload| payload.get()))
}
