//! Records whether a client's messages are stored or refused. After a deploy, this is evidence for the node's
//! [verdict](crate::deploy::verdict) on whether it serves users as well as the old nodes do.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use moim_raft::command::User;

use crate::{
    deploy::evidence::MessageCause,
    limits::outcomes::{DISK_FULL_EVENT_CAUSE, TRANSIENT_EVENT_CAUSE, event_cause},
    session::Sessions,
};

/// Only this event's outcomes count as evidence.
pub const MESSAGE_EVENT: &str = "message";

/// How well a client is known, which decides whether its refusals count as evidence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// The user had a session or a room before this connection. Every refusal counts.
    Returning,
    /// The user is new, but has proven its identity. Every refusal counts once it has joined a room.
    Authenticated,
    /// The user is new, and has only claimed its name. Only the backend's refusals count.
    Unverified,
    NewGuest,
    /// The client was inherited in an upgrade, with rights that the new settings may deny. Nothing it does counts.
    Stale,
}

pub struct WriteWitness {
    pub sessions: Arc<Sessions>,
    writer: Writer,
    has_joined: AtomicBool,
}

impl WriteWitness {
    pub fn new(sessions: Arc<Sessions>, writer: Writer) -> Self {
        Self { sessions, writer, has_joined: AtomicBool::new(false) }
    }

    /// Records an event whose command the log has accepted.
    pub fn record_accepted(&self, user: &User, event: &str) {
        match event {
            MESSAGE_EVENT if self.writer != Writer::Stale => self.sessions.evidence.lock().messages.record_served(user),
            "join" => self.has_joined.store(true, Relaxed),
            _ => {}
        }
    }

    pub fn record_refusal(&self, user: &User, code: &str) {
        let is_known = match self.writer {
            Writer::Returning => true,
            Writer::Authenticated => self.has_joined.load(Relaxed),
            Writer::Unverified | Writer::NewGuest | Writer::Stale => false,
        };
        if is_known && ![TRANSIENT_EVENT_CAUSE, DISK_FULL_EVENT_CAUSE].contains(&code) {
            self.record(user, MessageCause::Refused(event_cause(code)));
        }
    }

    pub fn record_backend_refusal(&self, user: &User, cause: MessageCause) {
        if !matches!(self.writer, Writer::NewGuest | Writer::Stale) {
            self.record(user, cause);
        }
    }

    fn record(&self, user: &User, cause: MessageCause) {
        self.sessions.evidence.lock().messages.record_refused(user, Some(cause), Instant::now());
    }
}
