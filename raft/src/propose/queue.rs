//! The queue of commands that wait for the next batch of a node.
//!
//! It has two lanes, each in order. Sessions and the cluster's own commands go into a batch first, so that a returning
//! client does not wait behind a flood of messages. All commands of one client are in the same lane after its
//! attachment. Both lanes together are bounded.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::Ticket;
use crate::{
    command::{Command, Mark},
    error::Error,
    level::Level,
};

/// Largest number of commands in one batch.
pub const BATCH_COMMANDS_MAX: usize = 1024;
/// Largest size of one batch, roughly. A single command that is larger is refused: no batch could carry it, and a batch
/// that the leader does not accept would block all that follow.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// Longest text of a message. A command with such a text fills a batch.
pub const TEXT_BYTES_MAX: usize = BATCH_BYTES_MAX - COMMAND_BYTES;
/// Largest number of waiting commands. More get `unavailable` at once.
pub const QUEUE_COMMANDS_MAX: usize = 65_536;
/// Largest size of all waiting commands, roughly. More get `unavailable` at once.
pub const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Rough size of a command in a batch, without the text of its client.
const COMMAND_BYTES: usize = 96;

struct Proposal {
    command: Command,
    ticket: Ticket,
    since: Instant,
}

pub struct Queue {
    first: VecDeque<Proposal>,
    rest: VecDeque<Proposal>,
    bytes: usize,
    /// Reason why all commands are refused, while they are.
    refusing: Option<String>,
}

impl Queue {
    /// An empty queue that refuses all commands.
    pub fn refusing(why: &str) -> Self {
        Self { first: VecDeque::new(), rest: VecDeque::new(), bytes: 0, refusing: Some(why.to_owned()) }
    }

    /// Reason why a cluster of that level does not accept this command now, if there is one.
    pub fn refusal(&self, command: &Command, level: Level) -> Option<Error> {
        if size(command) > BATCH_BYTES_MAX {
            return Some(Error::refused(format!("a command of more than {BATCH_BYTES_MAX} bytes")));
        }
        let needs = command.level();
        if needs > level {
            return Some(Error::unavailable(format!(
                "the cluster is at level {level} until all of its nodes run a version that knows level {needs}"
            )));
        }
        let full = self.len() >= QUEUE_COMMANDS_MAX || self.bytes >= QUEUE_BYTES_MAX;
        let why = self.refusing.as_deref().or(full.then_some("overloaded"))?;
        Some(Error::unavailable(why))
    }

    /// Adds a command for which there is no [`Queue::refusal`].
    pub fn push(&mut self, command: Command, ticket: Ticket) {
        self.bytes += size(&command);
        let lane = if goes_first(&command) { &mut self.first } else { &mut self.rest };
        lane.push_back(Proposal { command, ticket, since: Instant::now() });
    }

    /// Takes the commands and tickets of the next batch out. Both are empty if nothing waits.
    pub fn pop_batch(&mut self) -> (Vec<Command>, Vec<Ticket>) {
        let (mut commands, mut tickets, mut bytes) = (Vec::new(), Vec::new(), 0);
        while commands.len() < BATCH_COMMANDS_MAX && bytes < BATCH_BYTES_MAX {
            let Some(proposal) = self.first.pop_front().or_else(|| self.rest.pop_front()) else { break };
            bytes += size(&proposal.command);
            commands.push(proposal.command);
            tickets.push(proposal.ticket);
        }
        self.bytes -= bytes;
        (commands, tickets)
    }

    /// Takes out what has waited too long, and returns the tickets.
    pub fn pop_late(&mut self, late: impl Fn(Instant) -> bool) -> Vec<Ticket> {
        let mut dropped = Vec::new();
        for lane in [&mut self.first, &mut self.rest] {
            while let Some(proposal) = lane.pop_front_if(|proposal| late(proposal.since)) {
                self.bytes -= size(&proposal.command);
                dropped.push(proposal.ticket);
            }
        }
        dropped
    }

    /// Refuses all commands until [`Queue::accept`]. Returns the tickets of all that were waiting, in order, lane by
    /// lane.
    pub fn refuse(&mut self, why: &str) -> Vec<Ticket> {
        self.refusing = Some(why.to_owned());
        self.bytes = 0;
        self.first.drain(..).chain(self.rest.drain(..)).map(|proposal| proposal.ticket).collect()
    }

    pub fn accept(&mut self) {
        self.refusing = None;
    }

    pub fn len(&self) -> usize {
        self.first.len() + self.rest.len()
    }

    #[cfg(test)]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// True for all commands except messages and the other commands of a seated client. A client's own `disconnect()` stays
/// behind its messages.
fn goes_first(command: &Command) -> bool {
    use Command::*;
    let is_message =
        matches!(command, Publish { .. } | PublishObject { .. } | Direct { .. } | Post { .. } | Broadcast { .. });
    let is_change = matches!(command, Edit { .. } | Delete { .. } | React { .. } | Read(_) | Block { .. });
    let is_move = matches!(command, Join { .. } | Rejoin { .. } | Leave { .. } | Enter { .. } | Exit { .. });
    !(is_message || is_change || is_move || matches!(command, ChangeSocket { .. } | Close(_)))
}

/// Rough size of a command in a batch.
fn size(command: &Command) -> usize {
    COMMAND_BYTES
        + match command {
            Command::Publish { text, .. } => text.len(),
            Command::PublishObject { text, fields, .. }
            | Command::Post { text, fields, .. }
            | Command::Edit { text, fields, .. } => text.len() + fields.len(),
            Command::Direct { message, .. } => message.text.len() + message.fields.len(),
            Command::Read(marks) => marks.iter().map(Mark::bytes).sum(),
            Command::Describe { info, .. } => info.as_ref().map_or(0, String::len),
            Command::ChangeSocket { change, .. } => change.bytes(),
            Command::Broadcast { broadcast, .. } => broadcast.bytes(),
            Command::DeleteEntries { entries, .. } | Command::DeleteReactions { messages: entries, .. } => {
                entries.len() * 8
            }
            Command::Lost(holders) | Command::Expire(holders) => holders.len() * 32,
            Command::Sweep(rooms) => rooms.iter().map(|(ns, room)| ns.as_str().len() + room.as_str().len()).sum(),
            Command::ForgetMids(users) => users.iter().map(|user| user.as_str().len()).sum(),
            Command::Offline(away) => away.iter().map(|a| a.ns.as_str().len() + a.user.as_str().len() + 16).sum(),
            _ => 0,
        }
}
