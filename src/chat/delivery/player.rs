//! The player: plays the applied log to the sockets of this node.
//!
//! ```text
//! log ─▶ apply (the state) ─▶ feed ─▶ player ─▶ seats ─▶ sockets
//! ```
//!
//! Invariants:
//! - The ack of a command is written when the player reaches it, so acks and events of one socket have one order.
//! - A seat that cannot accept a packet is evicted. The player does not wait for clients that do not read. It only
//!   gives socket writers a short time to catch up (`session::backpressure`).
//! - In a large room, events other than messages may be held for `SEAT_FLUSH_DELAY`. Their order among a socket's packets
//!   stays the same. Reactions in a crowded room may be held for `REACTION_FLUSH_INTERVAL`, and are merged meanwhile.
//! - Consecutive messages in the feed reach a large room as one burst. They are written before any other command is
//!   played, and before a task that waits for one of them resumes.
//! - When the node's incarnation is over, or its state skipped entries, every seat is evicted.

use std::{sync::Arc, time::Duration};

use moim_raft::{
    Play, Ticket,
    command::{Effect, Position},
    state::AppliedCommand,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{
    expiry_queue::{EXPIRY_BATCH_SEATS, pause_after_expiries},
    seats::{FanoutWriter, Seats},
};
use crate::{
    observe::session_attach_history::SessionAttachHistory,
    session::{backpressure::BackpressureBudget, effect_consumer::EffectConsumer},
};

/// Maximum time that seats hold events before they are flushed.
const SEAT_FLUSH_DELAY: Duration = Duration::from_millis(25);
/// Minimum time between two flushes of merged reactions.
const REACTION_FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Observers that record the played commands.
#[derive(Default)]
pub struct PlayObservers {
    pub report: SessionAttachHistory,
    pub(crate) consumer: Option<Arc<dyn EffectConsumer>>,
}

/// Plays everything from the feed until the store closes it, or up to the position that `last` returns.
/// Returns the position up to which everything was played, and nothing after it.
pub async fn play(
    mut feed: mpsc::Receiver<Play>,
    seats: Arc<Seats>,
    observers: &PlayObservers,
    last: impl Future<Output = Position>,
) -> Position {
    let (mut budget, mut fanout, mut due) = (BackpressureBudget::new(Instant::now()), FanoutWriter::default(), None);
    let (mut stop_position, mut last, mut played) = (std::pin::pin!(last), None, Position(0));
    let (mut reactions_due, mut expiries_due) = (Instant::now(), Instant::now());
    loop {
        if last.is_some_and(|last| played >= last) {
            // The successor keeps the connections, so their clients would not ask what they have missed.
            seats.announce_expiries(played, usize::MAX, &mut fanout);
            fanout.flush_reactions();
            break;
        }
        let play = tokio::select! {
            biased;
            position = &mut stop_position, if last.is_none() => {
                last = Some(position);
                continue;
            }
            () = sleep_until_due(due) => {
                due = None;
                fanout.flush();
                budget.wait_for_seat_capacity(&std::mem::take(&mut fanout.half_full)).await;
                continue;
            }
            () = sleep_until_due(fanout.holds_reactions().then_some(reactions_due)) => {
                fanout.flush_reactions();
                reactions_due = Instant::now() + REACTION_FLUSH_INTERVAL;
                budget.wait_for_seat_capacity(&std::mem::take(&mut fanout.half_full)).await;
                continue;
            }
            () = sleep_until_due((!fanout.expiries.is_empty()).then_some(expiries_due)) => {
                let notified = seats.announce_expiries(played, EXPIRY_BATCH_SEATS, &mut fanout);
                fanout.flush();
                expiries_due = Instant::now() + pause_after_expiries(notified);
                budget.wait_for_seat_capacity(&std::mem::take(&mut fanout.half_full)).await;
                continue;
            }
            play = feed.recv() => play,
        };
        match play {
            Some(Play::Commands(commands)) => {
                let count = commands.len();
                for (nth, (applied, ticket)) in commands.into_iter().enumerate() {
                    played = applied.position;
                    fanout.may_gather = nth + 1 < count || !feed.is_empty();
                    play_command(&seats, observers, applied, ticket, &mut fanout);
                    if let Some(consumer) = &observers.consumer {
                        fanout.half_full.extend(consumer.take_half_full());
                    }
                    budget.wait_for_seat_capacity(&std::mem::take(&mut fanout.half_full)).await;
                }
            }
            Some(Play::Led(_)) => {}
            Some(Play::Installed) => {
                tracing::warn!("a snapshot replaced this node's state. All clients are disconnected, and recover");
                seats.evict_all();
                if let Some(consumer) = &observers.consumer {
                    consumer.skip_to_snapshot();
                }
            }
            None => break,
        }
        if feed.is_empty() {
            fanout.flush_messages();
            budget.wait_for_seat_capacity(&std::mem::take(&mut fanout.half_full)).await;
        }
        if due.is_none() && !fanout.holding.is_empty() {
            due = Some(Instant::now() + SEAT_FLUSH_DELAY);
        }
    }
    seats.read_barriers.close();
    played
}

async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// Plays one command and completes its ticket.
fn play_command(
    seats: &Seats,
    observers: &PlayObservers,
    mut applied: AppliedCommand,
    ticket: Ticket,
    fanout: &mut FanoutWriter,
) {
    let is_message = |effect: &Effect| matches!(effect, Effect::Entry { entry, .. } if entry.what.message().is_some());
    if !applied.effects.iter().all(|effect| is_message(effect) || matches!(effect, Effect::Expired { .. })) {
        fanout.flush_messages();
    }
    for effect in std::mem::take(&mut applied.effects) {
        observers.report.record(&applied, &effect);
        if let Effect::Down { node, incarnation } = &effect
            && *node == seats.node()
            && !seats.is_empty()
        {
            tracing::warn!(
                incarnation,
                "the cluster has declared this node down. Its clients are disconnected, and recover"
            );
            seats.evict_all();
        }
        if !observers.consumer.as_ref().is_some_and(|it| it.consume(applied.position, &effect)) {
            seats.play(applied.position, effect, fanout);
        }
    }
    seats.finish_command(applied.position, fanout);
    if ticket.resumes_task() {
        fanout.flush_messages();
    }
    ticket.resolve(Ok(&applied));
}
