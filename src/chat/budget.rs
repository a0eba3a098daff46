//! Per-user budgets, which limit what a user's requests may cost across all of that user's connections.
//!
//! The store measures the [`Cost`] as it writes and reads rows, so no event needs a special rule.
//!
//! | cost | charged | when the budget is exceeded |
//! | --- | --- | --- |
//! | net bytes stored | on every node, when it applies the command | commands that grow the state are refused |
//! | bytes written to the log | on the node that proposes the command | the next command waits (backpressure) |
//! | bytes read, or relayed to sockets | on each node that does the work | the user waits (backpressure) |
//!
//! Invariants:
//! - A command reserves its expected cost until it is applied, so a user overshoots by about one command on a single
//!   node, or by the commands in flight across several.
//! - Writers take turns. The users with commands in flight get equal shares of the node's [`WRITE_WINDOW_BYTES`], so
//!   the queues on the way to the player stay short. A user with none in flight never waits for the others.
//! - A user runs one query, one attach and one replay at a time per node. The next starts once the last is paid for.
//! - Budgets are not replicated. They outlive connections, but are reset when the node restarts.

mod table;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use moim_raft::{
    Store,
    state::{Cost, Growth, State},
};
use tokio::{
    sync::{Mutex, MutexGuard, Notify, Semaphore, watch},
    task::yield_now,
    time::sleep,
};

pub use self::table::UserBudgets;
use crate::limits::{
    limit_hits::{ClientLimit, LimitHits},
    rate::{RateLimit, RateMeter},
};

/// Bytes that a command reserves besides its own size, for the rows around its payload.
const RESERVED_ROW_BYTES: u64 = 1536;
/// Window of the moving average in `average_command_read`.
const AVERAGED_COMMANDS: u64 = 16;
/// A user's next command waits once this many bytes are reserved.
const RESERVED_BYTES_MAX: u64 = 1 << 20;
/// The bytes that all users of a node may reserve together: about 2,000 short messages, which fill the Raft pipeline.
const WRITE_WINDOW_BYTES: u64 = 3 << 20;
/// A command also reserves this fraction of its size for each local recipient, for the player's work.
const RECIPIENT_SIZE_DIVISOR: u64 = 16;
/// Commands that replace something may exceed the storage budget by 1/8, so that a full room still accepts messages.
const OVERDRAFT_DIVISOR: u64 = 8;
/// Bytes that each command may read without charge. `limits.events` bounds ordinary commands.
const FREE_READ_BYTES_PER_COMMAND: u64 = 16 << 10;
/// Caps the delay that applied commands impose on a user, because a node that is catching up applies minutes of them at
/// once.
const COMMAND_DELAY_MAX: Duration = Duration::from_secs(5);
const BACKEND_REQUESTS_MAX: usize = 8;
/// A task that reads or encodes yields after this many bytes.
pub(super) const YIELD_INTERVAL_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy)]
struct BudgetRates {
    stored: RateLimit,
    logged: RateLimit,
    read: RateLimit,
}

pub(crate) struct UserBudget {
    rates: BudgetRates,
    limit_hits: LimitHits,
    stored: RateMeter,
    logged: RateMeter,
    read: RateMeter,
    is_log_rate_suspended: watch::Receiver<bool>,
    read_total: AtomicU64,
    /// The value of `read_total` when [`Self::throttle`] last yielded.
    read_total_at_yield: AtomicU64,
    /// Moving average of the reads that were charged for a command.
    average_command_read: AtomicU64,
    /// Expected cost of the commands in flight.
    reserved: AtomicU64,
    reservation_released: Notify,
    /// The number of this node's users that have commands in flight.
    writers: Arc<AtomicU64>,
    // These locks are fair, so the user's connections are served in order of arrival.
    admitting: Mutex<()>,
    querying: Mutex<()>,
    attaching: Mutex<()>,
    replaying: Mutex<()>,
    pub backend_requests: Semaphore,
}

#[derive(Debug)]
pub(crate) struct BudgetExhausted;

#[derive(Debug, PartialEq, Eq)]
enum Admission {
    Admit,
    /// The decision depends on the cost of the commands in flight.
    Wait,
    Refuse,
}

/// Checks a command against the storage budget. `growth` reads the state, so it is called only near the limit.
fn decide_admission(limit: u64, spent: u64, reserved: u64, growth: impl FnOnce() -> Growth) -> Admission {
    let expected = spent.saturating_add(reserved);
    if expected < limit {
        return Admission::Admit;
    }
    let is_within_overdraft = expected - limit < limit / OVERDRAFT_DIVISOR;
    let has_commands_in_flight = reserved > 0;
    match growth() {
        Growth::Replaces | Growth::Bounded if is_within_overdraft => Admission::Admit,
        _ if has_commands_in_flight => Admission::Wait,
        // A bounded command only undoes or repeats an earlier one, so it is admitted even beyond the overdraft.
        Growth::Bounded => Admission::Admit,
        Growth::Adds | Growth::Replaces => Admission::Refuse,
    }
}

/// How much a user may have reserved and still propose a command, while this many users have commands in flight.
fn share_of_write_window(writers: u64) -> u64 {
    (WRITE_WINDOW_BYTES / writers.max(1)).clamp(1, RESERVED_BYTES_MAX)
}

impl UserBudget {
    fn new(
        rates: BudgetRates,
        limit_hits: LimitHits,
        is_log_rate_suspended: watch::Receiver<bool>,
        writers: Arc<AtomicU64>,
    ) -> Self {
        Self {
            rates,
            limit_hits,
            stored: RateMeter::default(),
            logged: RateMeter::default(),
            is_log_rate_suspended,
            read: RateMeter::default(),
            read_total: AtomicU64::new(0),
            read_total_at_yield: AtomicU64::new(0),
            average_command_read: AtomicU64::new(0),
            reserved: AtomicU64::new(0),
            reservation_released: Notify::new(),
            writers,
            admitting: Mutex::new(()),
            querying: Mutex::new(()),
            attaching: Mutex::new(()),
            replaying: Mutex::new(()),
            #[expect(clippy::disallowed_methods, reason = "each user has its own pool")]
            backend_requests: Semaphore::new(BACKEND_REQUESTS_MAX),
        }
    }

    /// Waits for the log rate, the write window and the storage budget, and reserves the expected cost of a command of
    /// `size` bytes that is sent to `recipients` local seats. Keep the reservation until its outcome is known.
    pub async fn reserve(
        self: &Arc<Self>,
        size: usize,
        recipients: usize,
        growth: impl Fn() -> Growth,
    ) -> Result<Reservation, BudgetExhausted> {
        let _admitting = self.admitting.lock().await;

        // An upgrade in place suspends the log rate, which also ends a wait that has already begun.
        let mut suspended = self.is_log_rate_suspended.clone();
        tokio::select! {
            biased;
            () = self.wait_for_rate(&self.logged, self.rates.logged) => {}
            Ok(_) = suspended.wait_for(|is_suspended| *is_suspended) => {}
        }

        loop {
            // Read `reserved` before `spent`. A command is charged before its reservation is released, so one that
            // finishes in between is counted twice rather than missed.
            let reserved = self.reserved.load(SeqCst);
            if reserved >= share_of_write_window(self.writers.load(SeqCst)) {
                self.reservation_released.notified().await;
                continue;
            }
            let spent = self.stored.spent(self.rates.stored, Instant::now());
            match decide_admission(self.rates.stored.burst, spent, reserved, &growth) {
                Admission::Admit => break,
                Admission::Wait => self.reservation_released.notified().await,
                Admission::Refuse => return Err(BudgetExhausted),
            }
        }

        if !*suspended.borrow() {
            self.logged.spend(size as u64, self.rates.logged, Instant::now());
        }
        // A small command can be expensive: a join rewrites the user's room list. Reserving the average read as well
        // lets fewer expensive commands be in flight.
        let fanout_bytes = size as u64 * recipients as u64 / RECIPIENT_SIZE_DIVISOR;
        let bytes = size as u64 + RESERVED_ROW_BYTES + self.average_command_read.load(SeqCst) + fanout_bytes;
        if self.reserved.fetch_add(bytes, SeqCst) == 0 {
            self.writers.fetch_add(1, SeqCst);
        }
        Ok(Reservation { budget: self.clone(), bytes })
    }

    /// Charges a command that was applied. Freed bytes are refunded, up to a full budget.
    pub fn charge_command(&self, Cost { stored, read }: Cost, now: Instant) {
        if stored >= 0 {
            self.stored.spend(stored.unsigned_abs(), self.rates.stored, now);
        } else {
            self.stored.refund(stored.unsigned_abs(), self.rates.stored);
        }

        let chargeable_read = read.saturating_sub(FREE_READ_BYTES_PER_COMMAND);
        let old_average = self.average_command_read.load(SeqCst);
        let new_average = (old_average * (AVERAGED_COMMANDS - 1) + chargeable_read) / AVERAGED_COMMANDS;
        self.average_command_read.store(new_average, SeqCst);
        if self.read.delay(self.rates.read, now) < COMMAND_DELAY_MAX {
            self.charge_read(chargeable_read, now);
        }
    }

    pub fn try_charge_stored(&self, bytes: u64, now: Instant) -> bool {
        self.stored.spend_and_get_delay(bytes, self.rates.stored, Duration::ZERO, now).is_some()
    }

    pub fn charge_read(&self, bytes: u64, now: Instant) {
        self.read.spend(bytes, self.rates.read, now);
        self.read_total.fetch_add(bytes, SeqCst);
    }

    pub fn read_state<T>(&self, store: &Store, read: impl FnOnce(&State) -> T) -> T {
        let (result, bytes) = store.read(|state| state.metered(read));
        self.charge_read(bytes, Instant::now());
        result
    }

    pub fn read_total(&self) -> u64 {
        self.read_total.load(SeqCst)
    }

    /// Waits until the reads so far are within the rate. Yields to other tasks if they were large.
    pub async fn throttle(&self) {
        self.wait_for_rate(&self.read, self.rates.read).await;
        if self.read_total() >= self.read_total_at_yield.load(SeqCst) + YIELD_INTERVAL_BYTES {
            self.read_total_at_yield.store(self.read_total(), SeqCst);
            yield_now().await;
        }
    }

    async fn wait_for_rate(&self, meter: &RateMeter, rate: RateLimit) {
        let delay = meter.delay(rate, Instant::now());
        if !delay.is_zero() {
            self.limit_hits.record(ClientLimit::Bytes);
            sleep(delay).await;
        }
    }

    /// Waits until the user may start a query. Hold the guard until the result is encoded.
    pub async fn begin_query(&self) -> MutexGuard<'_, ()> {
        self.begin_read(&self.querying).await
    }

    /// Like [`Self::begin_query`]. Each kind of read has its own lock, because one may be held while it waits in the
    /// node's queue, which must not delay another tab's recovery.
    pub async fn begin_replay(&self) -> MutexGuard<'_, ()> {
        self.begin_read(&self.replaying).await
    }

    pub async fn begin_attach(&self) -> MutexGuard<'_, ()> {
        self.begin_read(&self.attaching).await
    }

    async fn begin_read<'a>(&self, lock: &'a Mutex<()>) -> MutexGuard<'a, ()> {
        let guard = lock.lock().await;
        self.throttle().await;
        guard
    }

    fn is_replenished(&self, now: Instant) -> bool {
        [&self.stored, &self.logged, &self.read].iter().all(|meter| meter.is_replenished(now))
    }
}

/// The expected cost of a command in flight. It is released when this is dropped.
pub(crate) struct Reservation {
    budget: Arc<UserBudget>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.budget.reserved.fetch_sub(self.bytes, SeqCst) == self.bytes {
            self.budget.writers.fetch_sub(1, SeqCst);
        }
        self.budget.reservation_released.notify_one();
    }
}
