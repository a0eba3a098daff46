//! A worker's messages that this node has received, but not handled yet, because they wait at a barrier or a fence.

use std::{collections::VecDeque, time::Instant};

use super::{
    frame::Payload,
    message::{RequestId, WorkerMessage},
};

/// Rough size of a message without its payload.
const MESSAGE_BASE_BYTES: usize = 256;

/// A point in a queue at which later messages wait for the other workers: see `router::fences`.
pub struct Fence {
    /// Comes from the same counter as the ids of probes, so a probe with a greater id was sent after the fence arrived.
    pub id: RequestId,
    pub since: Instant,
    /// The time of the emit. It is before `since` if the fence was delayed on its way.
    pub emitted_at: Instant,
    /// False if the fence waits only for earlier fences.
    pub awaits_workers: bool,
    /// The namespace whose changes the fence awaits. `None` stands for all.
    pub ns: Option<String>,
}

impl Fence {
    pub fn new(id: RequestId) -> Self {
        let now = Instant::now();
        Self { id, since: now, emitted_at: now, awaits_workers: false, ns: None }
    }
}

enum Input {
    Fence(Fence),
    /// `last_probe` is the last probe that the worker had acked before it sent the message.
    Message {
        message: WorkerMessage,
        payload: Payload,
        last_probe: RequestId,
    },
}

#[derive(Default)]
pub struct InputQueue {
    inputs: VecDeque<Input>,
    pub bytes: usize,
    /// The id of the last fence that was added.
    pub last_fence: RequestId,
}

impl InputQueue {
    pub fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    pub fn push_message(&mut self, message: WorkerMessage, payload: Payload, last_probe: RequestId) {
        self.bytes += MESSAGE_BASE_BYTES + payload.bytes();
        self.inputs.push_back(Input::Message { message, payload, last_probe });
    }

    pub fn push_fence(&mut self, fence: Fence) {
        self.last_fence = fence.id;
        self.inputs.push_back(Input::Fence(fence));
    }

    /// Takes the next message, unless it is behind a fence, or is a barrier for an operation after `played`.
    pub fn pop_message(&mut self, played: u64) -> Option<(WorkerMessage, Payload)> {
        let is_due = |input: &mut Input| matches!(input, Input::Message { message, .. } if !message.blocks_at(played));
        let Input::Message { message, payload, .. } = self.inputs.pop_front_if(is_due)? else { return None };
        self.bytes -= MESSAGE_BASE_BYTES + payload.bytes();
        Some((message, payload))
    }

    /// The fence at the front of the queue.
    pub fn blocking_fence(&self) -> Option<&Fence> {
        match self.inputs.front() {
            Some(Input::Fence(fence)) => Some(fence),
            _ => None,
        }
    }

    pub fn pop_fence(&mut self) {
        self.inputs.pop_front_if(|input| matches!(input, Input::Fence(_)));
    }

    /// True if the queue has a change that the worker may have made before this fence arrived.
    pub fn has_change_before(&self, fence: &Fence, played: u64) -> bool {
        let messages = self.inputs.iter().filter_map(|input| match input {
            Input::Message { message, last_probe, .. } => Some((message, *last_probe)),
            Input::Fence(_) => None,
        });
        messages
            .take_while(|(_, last_probe)| *last_probe < fence.id)
            .any(|(message, _)| message.is_change() || message.blocks_at(played))
    }
}
