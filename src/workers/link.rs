//! The state of this node's link to one worker. A link outlives its connection in an upgrade in place:
//!
//! 1. [`Link::pause`] sends `pause`, and keeps later frames for the next connection.
//! 2. The worker responds with `paused`, which sets `is_paused`.
//! 3. The new process inherits the link, and sets `awaited_since` once the worker can reach it.
//! 4. The worker reconnects, and [`Link::begin_connection`] undoes all three steps.

use std::{
    collections::{HashMap, VecDeque},
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use moim_raft::command::WorkerId;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

use super::{
    fence_probes::FenceProbes,
    frame::{Payload, encode_frame, to_json},
    input_queue::{Fence, InputQueue},
    message::{Feature, Hello, Lane, NodeMessage, RequestId, WorkerMessage},
    namespaces::UsedNamespaces,
    status::WorkerPhase,
    unhandled_events::UnhandledEvents,
    worker_clock::WorkerClock,
};
use crate::client::engineio::handshake_check::HandshakeRefusal;

/// How long a worker has to confirm a pause, and later to resume its link. If it misses this, its clients reconnect.
pub const LINK_PAUSE_TIMEOUT: Duration = Duration::from_secs(5);
/// With this many unsent bytes, clients' events stay queued in the router (backpressure).
const CONGESTED_BYTES: usize = 1 << 20;
/// The link is closed if more than this is buffered in either direction.
const BUFFERED_BYTES_MAX: usize = 256 << 20;
/// The limit of the input behind a fence. Beyond it, the connection is not read (backpressure).
const FENCED_BYTES_MAX: usize = 2 << 20;

/// Signals from the router to the task that serves a link's connection.
#[derive(Default)]
pub struct LinkSignals {
    pub has_output: Notify,
    pub closed: CancellationToken,
}

/// A handshake that the worker was asked to check, and whose CONNECT has not arrived yet.
pub struct PendingHandshake {
    pub since: Instant,
    /// Dropping this lets the handshake succeed.
    pub refusal: Option<oneshot::Sender<HandshakeRefusal>>,
}

#[derive(Serialize, Deserialize)]
pub struct Link {
    pub hello: Hello,
    pub phase: WorkerPhase,
    pub clients: usize,
    /// True while the worker releases a batch of clients, from its `hold` message to its `batch_end`.
    pub is_releasing: bool,
    /// `sync` requests that are waiting for other workers' batches.
    pub syncs: Vec<RequestId>,
    /// Other workers' events that this one has not acked, oldest first.
    #[serde(default)]
    pub owed_acks: VecDeque<(WorkerId, RequestId)>,
    /// The sequence number of the worker's last operation that this node has played from the log.
    pub played: u64,
    /// The last sequence number that this node has confirmed to the worker.
    confirmed: u64,
    /// Frames kept for the next connection. `Some` from the moment that `pause` is sent.
    #[serde(rename = "held")]
    next_connection_output: Option<Vec<u8>>,
    /// True only once the worker has confirmed the pause.
    pub is_paused: bool,
    /// Since when the new process has been waiting for the worker to reconnect.
    #[serde(skip)]
    pub awaited_since: Option<Instant>,
    #[serde(skip, default = "Instant::now")]
    pub opened_at: Instant,
    #[serde(skip, default = "Instant::now")]
    pub heard_at: Instant,
    #[serde(skip)]
    pub signals: Arc<LinkSignals>,
    /// As stated in the worker's last heartbeat.
    #[serde(skip)]
    pub checks_handshakes: bool,
    #[serde(skip)]
    pub namespaces: UsedNamespaces,
    #[serde(skip)]
    pub handshakes: HashMap<RequestId, PendingHandshake>,
    #[serde(skip)]
    pub unhandled: UnhandledEvents,
    /// The sequence number of the last operation that this node has proposed for the worker.
    #[serde(skip)]
    pub proposed: u64,
    #[serde(skip)]
    pub clock: WorkerClock,
    #[serde(skip)]
    pub probes: FenceProbes,
    #[serde(skip)]
    output: Vec<u8>,
    #[serde(skip)]
    inputs: [InputQueue; Lane::ALL.len()],
}

impl Link {
    pub fn new(hello: Hello) -> Self {
        Self {
            phase: if hello.emit_only { WorkerPhase::EmitOnly } else { WorkerPhase::Starting },
            hello,
            clients: 0,
            is_releasing: false,
            syncs: Vec::new(),
            owed_acks: VecDeque::new(),
            played: 0,
            confirmed: 0,
            next_connection_output: None,
            is_paused: false,
            awaited_since: None,
            opened_at: Instant::now(),
            heard_at: Instant::now(),
            signals: Arc::default(),
            checks_handshakes: false,
            namespaces: UsedNamespaces::default(),
            handshakes: HashMap::new(),
            unhandled: UnhandledEvents::default(),
            proposed: 0,
            clock: WorkerClock::default(),
            probes: FenceProbes::default(),
            output: Vec::new(),
            inputs: Default::default(),
        }
    }

    /// The phase as this node sees it. After an upgrade in place, a worker gets no clients until it has resumed its
    /// link, because it may have exited meanwhile.
    pub fn current_phase(&self) -> WorkerPhase {
        if self.is_paused && self.phase == WorkerPhase::Ready { WorkerPhase::Starting } else { self.phase }
    }

    /// A stopping worker of an earlier release assumes that any `server_event` may have changed the sockets that it
    /// moves, even a probe.
    pub fn accepts_probes(&self) -> bool {
        match self.phase {
            WorkerPhase::Ready => self.hello.has(Feature::EmptyAcks),
            WorkerPhase::Stopping => self.hello.has(Feature::Fences) && !self.hello.emit_only,
            WorkerPhase::Starting | WorkerPhase::EmitOnly => false,
        }
    }

    pub fn send(&mut self, message: &NodeMessage) {
        self.send_frame(&encode_frame(message, &Payload::default()));
    }

    pub fn send_frame(&mut self, frame: &[u8]) {
        self.next_connection_output.as_mut().unwrap_or(&mut self.output).extend_from_slice(frame);
        self.signals.has_output.notify_one();
    }

    pub fn respond(&mut self, id: RequestId, result: &impl Serialize) {
        self.send_frame(&encode_frame(&NodeMessage::Response { id }, &to_json(result).into()));
    }

    /// Confirms the played operations, if at least `unconfirmed_min` of them are unconfirmed.
    pub fn confirm(&mut self, unconfirmed_min: u64) {
        if self.played.saturating_sub(self.confirmed) >= unconfirmed_min {
            self.confirmed = self.played;
            self.send(&NodeMessage::Confirm { sequence: self.played });
        }
    }

    pub fn take_output(&mut self) -> Vec<u8> {
        mem::take(&mut self.output)
    }

    /// True if the buffer that [`Self::send_frame`] currently fills should get no more of clients' events.
    pub fn is_congested(&self) -> bool {
        self.next_connection_output.as_ref().unwrap_or(&self.output).len() >= CONGESTED_BYTES
    }

    /// True if the link must be closed. Unlike congestion, this ignores frames for the next connection.
    pub fn is_overloaded(&self) -> bool {
        self.output.len() > BUFFERED_BYTES_MAX || self.inputs.iter().any(|input| input.bytes > BUFFERED_BYTES_MAX)
    }

    pub fn input(&self, lane: Lane) -> &InputQueue {
        &self.inputs[lane as usize]
    }

    pub fn input_mut(&mut self, lane: Lane) -> &mut InputQueue {
        &mut self.inputs[lane as usize]
    }

    pub fn push_input(&mut self, lane: Lane, message: WorkerMessage, payload: Payload) {
        self.inputs[lane as usize].push_message(message, payload, self.probes.last_acked);
    }

    pub fn pop_input(&mut self, lane: Lane) -> Option<(WorkerMessage, Payload)> {
        self.inputs[lane as usize].pop_message(self.played)
    }

    pub fn has_input(&self) -> bool {
        self.inputs.iter().any(|input| !input.is_empty())
    }

    pub fn uses_namespace_of(&self, fence: &Fence) -> bool {
        fence.ns.as_ref().is_none_or(|ns| self.namespaces.contains(ns))
    }

    /// True if this node has not handled a change that the worker may have made before the fence. A worker may also
    /// have proposed it through another node.
    pub fn has_change_before(&self, lane: Lane, fence: &Fence) -> bool {
        let is_elsewhere = matches!(lane, Lane::Proposals) && self.probes.last_change > self.played.max(self.proposed);
        is_elsewhere || self.input(lane).has_change_before(fence, self.played)
    }

    pub fn is_full_behind_fence(&self) -> bool {
        self.inputs.iter().any(|input| input.bytes > FENCED_BYTES_MAX && input.blocking_fence().is_some())
    }

    /// Sends `pause` as the last message of this connection.
    pub fn pause(&mut self) {
        if self.next_connection_output.is_none() {
            self.send(&NodeMessage::Pause);
            self.next_connection_output = Some(Vec::new());
            self.handshakes.clear();
        }
    }

    pub fn begin_connection(&mut self, welcome: &NodeMessage) {
        let frames_since_pause = self.next_connection_output.take().unwrap_or_default();
        self.probes.resume();
        self.is_paused = false;
        self.awaited_since = None;
        self.heard_at = Instant::now();
        self.send(welcome);
        self.send_frame(&frames_since_pause);
    }
}
