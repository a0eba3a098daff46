//! The queue of commands waiting for this node's next batch.
//!
//! It has two first-in, first-out [lanes](CommandLane) with a shared size limit, and decides which commands to refuse.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::Ticket;
use crate::{
    command::{COMMAND_BASE_BYTES, Command, CommandLane},
    error::Error,
    level::Level,
};

pub const BATCH_COMMANDS_MAX: usize = 1024;
/// A batch is full once it reaches this size, so its last command may exceed it. A single larger command is refused,
/// because a batch that the leader rejects would block all that follow.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// The longest message text. A command with such a text fills a batch.
pub const TEXT_BYTES_MAX: usize = BATCH_BYTES_MAX - COMMAND_BASE_BYTES;
/// New commands get `unavailable` at once while the queue is at either of these limits.
pub const QUEUED_COMMANDS_MAX: usize = 65_536;
pub const QUEUED_COMMAND_BYTES_MAX: usize = 64 << 20;

struct Proposal {
    command: Command,
    ticket: Ticket,
    queued_at: Instant,
}

pub struct ProposalQueue {
    priority: VecDeque<Proposal>,
    normal: VecDeque<Proposal>,
    bytes: usize,
    temporary_refusal: Option<String>,
    permanent_refusal: Option<String>,
}

impl ProposalQueue {
    pub fn refusing(why: &str) -> Self {
        Self {
            priority: VecDeque::new(),
            normal: VecDeque::new(),
            bytes: 0,
            temporary_refusal: Some(why.to_owned()),
            permanent_refusal: None,
        }
    }

    /// Why this command cannot be queued now, given the cluster's `level`; `None` if it can.
    pub fn refusal_reason(&self, command: &Command, level: Level) -> Option<Error> {
        if command.size() > BATCH_BYTES_MAX {
            return Some(Error::refused(format!("a command of more than {BATCH_BYTES_MAX} bytes")));
        }
        let needs = command.level();
        if needs > level {
            return Some(Error::unavailable(format!(
                "the cluster is at level {level} until all of its nodes run a version that supports level {needs}"
            )));
        }
        if let Some(why) = self.permanent_refusal.as_deref().or(self.temporary_refusal.as_deref()) {
            return Some(Error::unavailable(why));
        }
        let is_full = self.len() >= QUEUED_COMMANDS_MAX || self.bytes >= QUEUED_COMMAND_BYTES_MAX;
        is_full.then(|| Error::unavailable("overloaded"))
    }

    /// The caller must have checked [`ProposalQueue::refusal_reason`].
    pub fn push(&mut self, command: Command, ticket: Ticket) {
        self.bytes += command.size();
        let lane = match command.lane() {
            CommandLane::Priority => &mut self.priority,
            CommandLane::Normal => &mut self.normal,
        };
        lane.push_back(Proposal { command, ticket, queued_at: Instant::now() });
    }

    pub fn pop_batch(&mut self) -> (Vec<Command>, Vec<Ticket>) {
        let mut commands = Vec::new();
        let mut tickets = Vec::new();
        let mut bytes = 0;
        while commands.len() < BATCH_COMMANDS_MAX && bytes < BATCH_BYTES_MAX {
            let Some(proposal) = self.priority.pop_front().or_else(|| self.normal.pop_front()) else { break };
            bytes += proposal.command.size();
            commands.push(proposal.command);
            tickets.push(proposal.ticket);
        }
        self.bytes -= bytes;
        (commands, tickets)
    }

    pub fn pop_expired(&mut self, has_timed_out: impl Fn(Instant) -> bool) -> Vec<Ticket> {
        let mut expired = Vec::new();
        for lane in [&mut self.priority, &mut self.normal] {
            while let Some(proposal) = lane.pop_front_if(|proposal| has_timed_out(proposal.queued_at)) {
                self.bytes -= proposal.command.size();
                expired.push(proposal.ticket);
            }
        }
        expired
    }

    /// Refuses all commands until [`ProposalQueue::start_accepting`]. Empties the queue and returns its tickets.
    pub fn start_refusing(&mut self, why: &str) -> Vec<Ticket> {
        self.temporary_refusal = Some(why.to_owned());
        self.bytes = 0;
        self.priority.drain(..).chain(self.normal.drain(..)).map(|proposal| proposal.ticket).collect()
    }

    /// Refuses all further commands, even after [`ProposalQueue::start_accepting`].
    pub fn close(&mut self, why: &str) {
        self.permanent_refusal = Some(why.to_owned());
    }

    pub fn start_accepting(&mut self) {
        self.temporary_refusal = None;
    }

    pub fn len(&self) -> usize {
        self.priority.len() + self.normal.len()
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
