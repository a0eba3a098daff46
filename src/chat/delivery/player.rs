//! The player: the one task per node that *plays* applied commands, by writing their effects to the local sockets.
//!
//! It reads the commands in log order from the *feed*, and writes to each socket through its *seat*, an ordered queue.
//!
//! ```text
//! log ─▶ apply (the state) ─▶ feed ─▶ player ─▶ seats ─▶ sockets
//! ```
//!
//! Invariants:
//! - A command's ack is written when the player reaches the command, so a socket's acks and events share one order.
//! - A seat that cannot accept a packet is evicted. The player never waits for a client that is not reading; it only
//!   gives socket writers a moment to catch up (`session::backpressure`).
//! - In a large room, events other than messages may be held for `SEAT_FLUSH_DELAY`, but are never reordered. In a
//!   crowded (even larger) room, reactions may be held and merged for `REACTION_FLUSH_INTERVAL`.
//! - Presence has a rate limit, beyond which it is merged and sent later (`presence_budget`).
//! - Consecutive messages in the feed reach a large room as one burst. The burst is written before any other command is
//!   played, and before a task that is waiting for one of the messages resumes.
//! - Every seat is evicted if the cluster declares this node down, or a snapshot makes its state skip entries.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use moim_raft::{
    Play, Ticket,
    command::{Effect, Position},
    state::AppliedCommand,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::seats::{FanoutWriter, Seats};
use crate::{
    observe::session_attach_history::SessionAttachHistory,
    session::{backpressure::BackpressureBudget, effect_consumer::EffectConsumer},
};

const SEAT_FLUSH_DELAY: Duration = Duration::from_millis(25);
const REACTION_FLUSH_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct PlayObservers {
    pub report: SessionAttachHistory,
    /// Is offered each effect first. An effect that it consumes is not played to the chat's seats.
    pub(crate) consumer: Option<Arc<dyn EffectConsumer>>,
    /// The number of the feed's items that were played completely.
    pub(crate) played_items: AtomicU64,
}

/// Plays the feed until the store closes it, or until the position that `stop_at` resolves to has been played. Returns
/// the position of the last command played.
pub async fn play(
    mut feed: mpsc::Receiver<Play>,
    seats: Arc<Seats>,
    observers: &PlayObservers,
    stop_at: impl Future<Output = Position>,
) -> Position {
    let mut player = Player::new(&seats, observers);
    let mut stop_at = pin!(stop_at);
    let mut stop_position = None;
    loop {
        if stop_position.is_some_and(|position| player.played >= position) {
            // This is an upgrade in place. Clients stay connected, so no replay would bring them the held events.
            seats.announce_all_presence(player.played, &mut player.fanout);
            player.fanout.flush_reactions();
            break;
        }
        tokio::select! {
            biased;
            position = &mut stop_at, if stop_position.is_none() => stop_position = Some(position),
            () = sleep_until_due(player.seat_flush_due) => player.flush_seats().await,
            () = sleep_until_due(player.reactions_due()) => player.flush_reactions().await,
            () = sleep_until_due(player.expiry_due()) => player.announce_expiry().await,
            () = sleep_until_due(player.presence_due()) => player.announce_presence().await,
            item = feed.recv() => match item {
                Some(item) => player.play_item(item, &feed).await,
                None => break,
            },
        }
    }
    seats.read_barriers.close();
    player.played
}

struct Player<'a> {
    seats: &'a Seats,
    observers: &'a PlayObservers,
    fanout: FanoutWriter,
    backpressure: BackpressureBudget,
    played: Position,
    /// When the events that seats hold are written. `None` if no flush is scheduled.
    seat_flush_due: Option<Instant>,
    /// Earliest time for the next flush of merged reactions.
    next_reaction_flush: Instant,
    /// Earliest time for the next `moim:expired`, which tells a room that it has dropped old messages.
    next_expiry: Instant,
}

impl<'a> Player<'a> {
    fn new(seats: &'a Seats, observers: &'a PlayObservers) -> Self {
        let now = Instant::now();
        Self {
            seats,
            observers,
            fanout: FanoutWriter::default(),
            backpressure: BackpressureBudget::new(now),
            played: Position(0),
            seat_flush_due: None,
            next_reaction_flush: now,
            next_expiry: now,
        }
    }

    /// Messages are gathered into a burst as long as more commands are queued.
    async fn play_item(&mut self, item: Play, feed: &mpsc::Receiver<Play>) {
        match item {
            Play::Commands(commands) => {
                let count = commands.len();
                for (index, (applied, ticket)) in commands.into_iter().enumerate() {
                    let has_more_commands = index + 1 < count || !feed.is_empty();
                    self.fanout.may_gather = has_more_commands;
                    self.play_command(applied, ticket);
                    if let Some(consumer) = &self.observers.consumer {
                        self.fanout.half_full.extend(consumer.take_half_full());
                    }
                    self.wait_for_capacity().await;
                }
            }
            Play::Installed => self.skip_to_snapshot(),
            Play::Led(_) => {}
        }
        if feed.is_empty() {
            self.fanout.flush_messages();
            self.wait_for_capacity().await;
        }
        self.schedule_seat_flush();
        self.observers.played_items.fetch_add(1, Ordering::Relaxed);
    }

    fn schedule_seat_flush(&mut self) {
        if self.seat_flush_due.is_none() && !self.fanout.holding.is_empty() {
            self.seat_flush_due = Some(Instant::now() + SEAT_FLUSH_DELAY);
        }
    }

    /// Plays one command and resolves its ticket, which delivers the reply to the proposer.
    fn play_command(&mut self, mut applied: AppliedCommand, ticket: Ticket) {
        self.played = applied.position;
        if !applied.effects.iter().all(continues_burst) {
            self.fanout.flush_messages();
        }
        for effect in std::mem::take(&mut applied.effects) {
            self.observers.report.record(&applied, &effect);
            self.play_effect(applied.position, effect);
        }
        self.seats.finish_command(applied.position, &mut self.fanout);
        if ticket.resumes_task() {
            self.fanout.flush_messages();
        }
        ticket.resolve(Ok(&applied));
    }

    fn play_effect(&mut self, position: Position, effect: Effect) {
        if let Effect::Down { node, incarnation } = &effect
            && *node == self.seats.node()
            && !self.seats.is_empty()
        {
            tracing::warn!(
                incarnation,
                "the cluster has declared this node down. Its clients are disconnected, and recover"
            );
            self.seats.evict_all();
        }
        let is_consumed = self.observers.consumer.as_ref().is_some_and(|consumer| consumer.consume(position, &effect));
        if !is_consumed {
            self.seats.play(position, effect, &mut self.fanout);
        }
    }

    fn skip_to_snapshot(&self) {
        tracing::warn!("a snapshot replaced this node's state. All clients are disconnected, and recover");
        self.seats.evict_all();
        if let Some(consumer) = &self.observers.consumer {
            consumer.skip_to_snapshot();
        }
    }

    async fn flush_seats(&mut self) {
        self.seat_flush_due = None;
        self.fanout.flush();
        self.wait_for_capacity().await;
    }

    fn reactions_due(&self) -> Option<Instant> {
        self.fanout.holds_reactions().then_some(self.next_reaction_flush)
    }

    async fn flush_reactions(&mut self) {
        self.fanout.flush_reactions();
        self.next_reaction_flush = Instant::now() + REACTION_FLUSH_INTERVAL;
        self.wait_for_capacity().await;
    }

    fn expiry_due(&self) -> Option<Instant> {
        self.seats.has_expiries().then_some(self.next_expiry)
    }

    async fn announce_expiry(&mut self) {
        let pause = self.seats.announce_next_expiry(self.played, &mut self.fanout);
        self.next_expiry = Instant::now() + pause;
        self.schedule_seat_flush();
        self.wait_for_capacity().await;
    }

    fn presence_due(&self) -> Option<Instant> {
        self.seats.deferred_presence_due().map(Instant::from_std)
    }

    async fn announce_presence(&mut self) {
        self.seats.announce_due_presence(self.played, &mut self.fanout);
        self.schedule_seat_flush();
        self.wait_for_capacity().await;
    }

    /// Gives the writers of half-full seats a short time to catch up.
    async fn wait_for_capacity(&mut self) {
        let half_full = std::mem::take(&mut self.fanout.half_full);
        self.backpressure.wait_for_seat_capacity(&half_full).await;
    }
}

/// True if the effect can be played without first writing the messages gathered so far.
fn continues_burst(effect: &Effect) -> bool {
    match effect {
        Effect::Entry { entry, .. } => entry.what.message().is_some(),
        Effect::Expired { .. } => true,
        _ => false,
    }
}

async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}
