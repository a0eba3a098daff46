//! The player: plays the applied log to the sockets of this node.
//!
//! ```text
//! log ─▶ apply (the state) ─▶ feed ─▶ player ─▶ seats ─▶ sockets
//! ```
//!
//! Invariants:
//! - The ack of a command is written when the player reaches it, so acks and events of one socket have one order.
//! - A seat that cannot accept a packet is evicted. The player does not wait for clients that do not read. It only
//!   gives socket writers a short time to catch up (`backpressure`).
//! - In a large room, events other than messages may be held for `FLUSH_DELAY`. Their order among a socket's packets
//!   stays the same.
//! - Consecutive messages in the feed reach a large room as one burst. They are written before any other command is
//!   played, and before a task that waits for one of them resumes.
//! - When the node's incarnation is over, or its state skipped entries, every seat is evicted.

mod backpressure;

use std::{sync::Arc, time::Duration};

use moim_raft::{
    NodeId, Play, Ticket,
    command::{Effect, Position},
    state::Applied,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use self::backpressure::PlayerPace;
use super::seats::{Seats, Touched};
use crate::observe::{events::Events, report::Report};

/// Maximum time that seats hold events before they are flushed.
const HOLD: Duration = Duration::from_millis(25);

/// Observers that record the played commands.
#[derive(Default)]
pub struct Records {
    pub report: Report,
    pub events: Events,
}

/// Plays everything from the feed until the store closes it, or up to the position that `last` returns. `leader` finds
/// the leader of a term. Returns the position up to which everything was played, and nothing after it.
pub async fn play(
    mut feed: mpsc::Receiver<Play>,
    seats: Arc<Seats>,
    records: &Records,
    leader: impl Fn(u64) -> Option<NodeId>,
    last: impl Future<Output = Position>,
) -> Position {
    let (mut pace, mut touched, mut due) = (PlayerPace::new(Instant::now()), Touched::default(), None);
    let (mut asked, mut last, mut played) = (std::pin::pin!(last), None, Position(0));
    loop {
        if last.is_some_and(|last| played >= last) {
            touched.flush();
            return played;
        }
        let play = tokio::select! {
            biased;
            position = &mut asked, if last.is_none() => {
                last = Some(position);
                continue;
            }
            () = until(due) => {
                due = None;
                touched.flush();
                pace.ease(&std::mem::take(&mut touched.half_full)).await;
                continue;
            }
            play = feed.recv() => play,
        };
        match play {
            Some(Play::Commands(commands)) => {
                let count = commands.len();
                for (nth, (applied, ticket)) in commands.into_iter().enumerate() {
                    played = applied.position;
                    touched.may_gather = nth + 1 < count || !feed.is_empty();
                    play_one(&seats, records, applied, ticket, &mut touched);
                    pace.ease(&std::mem::take(&mut touched.half_full)).await;
                }
            }
            Some(Play::Led(term)) => records.events.note_leader(term, leader(term)),
            Some(Play::Installed) => {
                records.events.forget();
                tracing::warn!("a snapshot replaced this node's state. All clients are disconnected, and recover");
                seats.let_all_go();
            }
            None => return played,
        }
        if feed.is_empty() {
            touched.flush_messages();
            pace.ease(&std::mem::take(&mut touched.half_full)).await;
        }
        if due.is_none() && !touched.holding.is_empty() {
            due = Some(Instant::now() + HOLD);
        }
    }
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Plays one command and completes its ticket.
fn play_one(seats: &Seats, records: &Records, mut applied: Applied, ticket: Ticket, touched: &mut Touched) {
    records.events.note(&applied);
    let is_message = |effect: &Effect| matches!(effect, Effect::Entry { entry, .. } if entry.what.message().is_some());
    if !applied.effects.iter().all(is_message) {
        touched.flush_messages();
    }
    for effect in std::mem::take(&mut applied.effects) {
        records.report.note(&applied, &effect);
        if let Effect::Down { node, incarnation } = &effect
            && *node == seats.node()
            && !seats.is_empty()
        {
            tracing::warn!(
                incarnation,
                "the cluster has declared this node down. Its clients are disconnected, and recover"
            );
            seats.let_all_go();
        }
        seats.play(applied.position, effect, touched);
    }
    if ticket.resumes_task() {
        touched.flush_messages();
    }
    ticket.answer(Ok(&applied));
}
