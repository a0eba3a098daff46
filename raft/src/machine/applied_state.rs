//! This node's copy of the applied state: how it is read, and how a log entry or a snapshot changes it.
//!
//! Applying an entry also adds to the cluster's [events](crate::events), and yields an item for the *feed*, the queue
//! to the player. Each command in that item has a [`Ticket`], which reports the outcome to the command's proposer.
//!
//! Invariants: the state, index and hash change together under one lock, so readers always see them agree. An entry
//! that does not decode or holds an unknown command is a fatal error, because skipping it would fork the state.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use super::{Play, feed_times::FeedTimes};
use crate::{
    codec::{self, EnvelopeKind},
    command::{Batch, ClusterEvent, ClusterEventKind, Command, Effect, LimitSchedule, NodeId, Stamp, User},
    disk::{
        checkpoint::{AppliedPoint, LoadedCheckpoint},
        kv::Kv,
    },
    error::{Error, Result},
    events::EventBuffer,
    level::{Level, Levels},
    propose::{Proposals, Ticket},
    raft::{EncodedBatch, LogEntry, LogId, StoredMembership},
    state::{AppliedCommand, BatchOutcome, Cost, State, is_quick_to_apply},
    store_thread::block_in_place,
    wire::{WireLogId, WireStoredMembership},
};

const STATE_HASHES_KEPT: usize = 1024;
/// The longest wait for the state's lock before another thread takes over the store's other tasks.
const LOCK_WAIT_ON_THREAD_MAX: Duration = Duration::from_millis(2);

type CostObserver = Box<dyn Fn(&User, Cost) + Send + Sync>;
/// Returns a term's leader and the time of day, if the term is the current one. The log contains neither.
type LeaderLookup = Box<dyn Fn(u64) -> Option<(NodeId, Stamp)> + Send + Sync>;

/// The applied state of this node. Many read it; only [`super::StateMachine`] changes it.
pub struct Replica {
    node: NodeId,
    inner: Mutex<ReplicaInner>,
    /// Trails `inner.applied`: an index is published only after its changes were fed.
    published_index: watch::Sender<u64>,
    proposals: Arc<Proposals>,
    levels: Levels,
    failed: watch::Sender<Option<Error>>,
    /// False until this process applies a batch of its own, so that entries from before its start are not played again.
    is_playing: AtomicBool,
    /// See [`Replica::refuse_gaps`].
    refuses_gaps: AtomicBool,
    pub(crate) cost_observer: OnceLock<CostObserver>,
    pub(crate) leader_lookup: OnceLock<LeaderLookup>,
    /// The cluster's limits before this process's settings could change them.
    pub(crate) limits_at_start: OnceLock<LimitSchedule>,
    pub(crate) events: EventBuffer,
    feed: mpsc::WeakSender<Play>,
    pub(super) feed_times: Mutex<FeedTimes>,
}

pub(super) struct ReplicaInner {
    pub state: State,
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    hashes: VecDeque<(u64, u128)>,
}

impl ReplicaInner {
    pub fn applied_point(&self) -> AppliedPoint {
        AppliedPoint {
            applied: self.applied.as_ref().map(WireLogId::from),
            membership: WireStoredMembership::from(&self.membership),
            hash: self.state.kv().sum().hash,
            pairs: self.state.kv().sum().pairs,
        }
    }

    fn record_applied(&mut self, id: LogId) {
        self.applied = Some(id);
        if self.hashes.len() == STATE_HASHES_KEPT {
            self.hashes.pop_front();
        }
        self.hashes.push_back((id.index, self.state.hash()));
    }
}

impl Replica {
    /// Starts from the `loaded` state, without playing any of it. Fails if this version does not know its level.
    pub(super) fn open(
        node: NodeId,
        levels: Levels,
        proposals: Arc<Proposals>,
        loaded: LoadedCheckpoint,
        feed: mpsc::WeakSender<Play>,
    ) -> Result<Self> {
        let (applied, membership): (Option<LogId>, _) = match loaded.point {
            Some(point) => (point.applied.map(LogId::from), point.membership.try_into()?),
            None => (None, StoredMembership::default()),
        };
        let state = State::from_kv(loaded.kv);
        if let Some(level) = state.level() {
            levels.check(level, "this node")?;
        }
        let hashes = applied.iter().map(|id| (id.index, state.hash())).collect();
        let events = EventBuffer::empty_at(state.position());
        let inner = Mutex::new(ReplicaInner { state, applied, membership, hashes });
        let published_index = watch::Sender::new(applied.map_or(0, |id| id.index));
        let failed = watch::Sender::new(None);
        Ok(Self {
            node,
            inner,
            published_index,
            proposals,
            levels,
            failed,
            is_playing: false.into(),
            refuses_gaps: false.into(),
            cost_observer: OnceLock::new(),
            limits_at_start: OnceLock::new(),
            leader_lookup: OnceLock::new(),
            events,
            feed,
            feed_times: Mutex::default(),
        })
    }

    /// The age of the oldest item that a player has not finished, given how many it has. Zero once the player has
    /// stopped, as it does in an upgrade in place, because nobody waits for the remaining items.
    pub(crate) fn feed_age(&self, played_items: u64) -> Duration {
        let has_player = self.feed.upgrade().is_some_and(|feed| !feed.is_closed());
        if has_player { self.feed_times.lock().oldest_age(played_items, Instant::now()) } else { Duration::ZERO }
    }

    /// Reads the applied state. The closure must be short: apply waits for it.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.lock().state)
    }

    /// Like [`Replica::read`], but `None` if the state is locked. Apply may hold the lock while it reads a hung disk.
    pub(crate) fn try_read<T>(&self, read: impl FnOnce(&State) -> T) -> Option<T> {
        self.inner.try_lock().map(|inner| read(&inner.state))
    }

    /// Like [`Replica::read`], and also passes the last applied index.
    pub fn read_at<T>(&self, read: impl FnOnce(&State, u64) -> T) -> T {
        let inner = self.lock();
        read(&inner.state, inner.applied.as_ref().map_or(0, |id| id.index))
    }

    pub fn applied(&self) -> watch::Receiver<u64> {
        self.published_index.subscribe()
    }

    /// The state hash at an applied index, or at the newest if `index` is `None`. If that hash is not remembered, the
    /// error holds the oldest and newest remembered index.
    pub fn hash_at(&self, index: Option<u64>) -> std::result::Result<(u64, u128), (u64, u64)> {
        let inner = self.lock();
        let oldest = inner.hashes.front().map_or(0, |(index, _)| *index);
        let newest = inner.hashes.back().map_or(0, |(index, _)| *index);
        let entry = match index {
            Some(index) => inner.hashes.iter().find(|(applied, _)| *applied == index),
            None => inner.hashes.back(),
        };
        entry.copied().ok_or((oldest, newest))
    }

    /// All remembered `(index, hash)` pairs, oldest first.
    pub fn hashes(&self) -> Vec<(u64, u128)> {
        self.lock().hashes.iter().copied().collect()
    }

    /// Usable even after a panic: a panic inside apply stops the node, and readers change nothing.
    pub(super) fn lock(&self) -> MutexGuard<'_, ReplicaInner> {
        self.inner.try_lock_for(LOCK_WAIT_ON_THREAD_MAX).unwrap_or_else(|| block_in_place(|| self.inner.lock()))
    }
}

/// Logs each new message, so that it can be traced by its id: see `src/chat/delivery/message_trace.rs`.
fn log_new_messages(index: u64, commands: &[AppliedCommand]) {
    if !tracing::enabled!(target: "moim::message", tracing::Level::DEBUG) {
        return;
    }
    for applied in commands.iter().filter(|applied| applied.is_new_message()) {
        tracing::debug!(target: "moim::message", id = %applied.position, index, "committed, and applied on this node");
    }
}

impl Replica {
    /// Applies one entry and returns its item for the feed. An error is fatal.
    pub(super) fn apply(&self, entry: LogEntry) -> Result<Option<Play>> {
        self.try_apply(entry).inspect_err(|e| self.set_failed(e))
    }

    fn try_apply(&self, entry: LogEntry) -> Result<Option<Play>> {
        let id = entry.log_id;
        self.check_is_next(id)?;
        match entry.payload {
            EntryPayload::Normal(encoded) => {
                let batch = self.decode_batch(id.index, encoded)?;
                let apply = || self.apply_batch(id, &batch);
                if is_quick_to_apply(&batch.commands) { apply() } else { block_in_place(apply) }
            }
            EntryPayload::Membership(membership) => {
                self.lock().membership = StoredMembership::new(Some(id), membership);
                self.advance_to(id, |_state, _events| {});
                Ok(None)
            }
            // A new leader's first entry.
            EntryPayload::Blank => {
                let term = id.leader_id.term;
                self.advance_to(id, |state, events| events.push(self.leader_event(state, term)));
                Ok(self.is_playing().then_some(Play::Led(term)))
            }
        }
    }

    fn apply_batch(&self, id: LogId, batch: &Batch) -> Result<Option<Play>> {
        // The observer charges users' quotas. Entries from before this process started are exempt: they may span hours.
        let observer = if self.is_playing() { self.cost_observer.get() } else { None };
        let charge = |user: User, cost: Cost| {
            if let Some(observer) = observer {
                observer(&user, cost);
            }
        };
        let outcome = self.advance_to(id, |state, events| state.apply_with_events(batch, charge, events));
        if let BatchOutcome::Applied(commands) = &outcome {
            log_new_messages(id.index, commands);
            self.check_no_duplicate_node(batch)?;
        }

        // The state is unlocked from here on, and must be: dropping a ticket runs a callback that may read the state.
        let is_local = batch.node == self.node;
        let tickets = if is_local { self.proposals.complete_batch(batch, &outcome) } else { Vec::new() };
        let BatchOutcome::Applied(commands) = outcome else { return Ok(None) };
        self.end_incarnations_declared_down(&commands);

        let is_from_this_process = is_local && batch.incarnation == self.proposals.incarnation();
        if is_from_this_process {
            self.is_playing.store(true, Ordering::Relaxed);
        }
        if !self.is_playing() {
            return Ok(None);
        }
        Ok(Some(Play::Commands(Self::pair_with_tickets(batch, commands, tickets))))
    }

    /// Runs `change`, buffers the events that it adds, and records entry `id` as applied, all under one lock.
    fn advance_to<T>(&self, id: LogId, change: impl FnOnce(&mut State, &mut Vec<ClusterEvent>) -> T) -> T {
        let mut inner = self.lock();
        let mut events = Vec::new();
        let result = change(&mut inner.state, &mut events);
        self.events.append(inner.state.position(), events);
        inner.record_applied(id);
        result
    }

    pub(super) fn is_playing(&self) -> bool {
        self.is_playing.load(Ordering::Relaxed)
    }

    fn leader_event(&self, state: &State, term: u64) -> ClusterEvent {
        let (node, now) = self.leader_lookup.get().and_then(|lookup| lookup(term)).unzip();
        let kind = ClusterEventKind::Leader { term, node };
        ClusterEvent { position: state.position(), at: now.unwrap_or(state.time()), kind, direct: None }
    }

    /// Replaces the state with that of a snapshot taken at `point`, and returns the old state's key-value pairs. Fatal
    /// if this version does not know the snapshot's level.
    pub(super) fn install_snapshot(&self, kv: Kv, point: AppliedPoint) -> Result<Kv> {
        let state = State::from_kv(kv);
        if let Some(level) = state.level() {
            self.check_level(level).inspect_err(|e| self.set_failed(e))?;
        }
        let membership = point.membership.try_into()?;
        let (this_node, old_kv) = {
            let mut inner = self.lock();
            inner.membership = membership;
            inner.hashes.clear();
            let old_kv = std::mem::take(inner.state.kv_mut());
            self.events.reset(state.position());
            inner.state = state;
            if let Some(id) = point.applied {
                inner.record_applied(id.into());
            }
            (inner.state.node(self.node), old_kv)
        };
        if let Some(this_node) = this_node {
            self.proposals.resume_from_snapshot(this_node.incarnation, this_node.sequence, this_node.live);
        }
        Ok(old_kv)
    }

    pub(super) fn publish_applied(&self, index: u64) {
        self.published_index.send_replace(index);
    }

    /// From now on, refuses any entry that does not follow the last applied one, which openraft checks only in debug
    /// builds. This is not the default, because openraft's storage test suite applies entries with gaps.
    pub(crate) fn refuse_gaps(&self) {
        self.refuses_gaps.store(true, Ordering::Relaxed);
    }

    fn check_is_next(&self, id: LogId) -> Result<()> {
        let Some(last) = self.lock().applied else { return Ok(()) };
        let is_next = id.index == last.index + 1;
        if is_next || !self.refuses_gaps.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(Error::refused(format!(
            "entry {} of the log cannot be applied after entry {}, because that would fork the state. Did nodes go \
             back to a snapshot of their disks? Move this node's data directory aside, keep it, and start with an \
             empty one",
            id.index, last.index
        )))
    }

    /// Decodes a batch, and refuses it if it sets a level that this version does not know.
    fn decode_batch(&self, index: u64, EncodedBatch(bytes): EncodedBatch) -> Result<Batch> {
        let batch = codec::decode::<Batch>(EnvelopeKind::Batch, &bytes)
            .map_err(|e| Error::fatal(unknown_log_entry_message(index, &e)))?;
        for command in &batch.commands {
            if let Command::SetLevel(level) = command {
                self.check_level(*level)?;
            }
        }
        Ok(batch)
    }

    fn check_level(&self, level: Level) -> Result<()> {
        self.levels.check(level, "this node").map_err(|e| Error::Fatal(e.why().to_owned()))
    }

    /// Stops this node if the log shows that another process has started as the same node.
    fn check_no_duplicate_node(&self, batch: &Batch) -> Result<()> {
        if batch.node != self.node || !self.proposals.is_superseded_by(batch.incarnation) {
            return Ok(());
        }
        Err(Error::fatal(format!(
            "another process has started as this node (incarnation {}): is a copy of its data directory in use? Stop \
             the copy, then start this node again",
            batch.incarnation
        )))
    }

    /// Publishes the reason before openraft reports the same failure in its own words.
    fn set_failed(&self, why: &Error) {
        self.failed.send_replace(Some(why.clone()));
    }

    /// Watches why apply has stopped permanently; `None` while it works.
    pub fn failed(&self) -> watch::Receiver<Option<Error>> {
        self.failed.subscribe()
    }

    fn end_incarnations_declared_down(&self, commands: &[AppliedCommand]) {
        for effect in commands.iter().flat_map(|applied| &applied.effects) {
            if let Effect::Down { node, incarnation } = effect
                && *node == self.node
            {
                self.proposals.end_incarnation(*incarnation);
            }
        }
    }

    /// `tickets` are in the order of the batch's commands. A batch of another node has none.
    fn pair_with_tickets(
        batch: &Batch,
        commands: Vec<AppliedCommand>,
        tickets: Vec<Ticket>,
    ) -> Vec<(AppliedCommand, Ticket)> {
        let mut tickets = tickets.into_iter();
        let mut next_ticket = |command: &Command| match tickets.next() {
            // A leader with a full disk has replaced the proposed command.
            Some(ticket) if matches!(command, Command::DiskFull) => {
                ticket.resolve(Err(Error::disk_full()));
                Ticket::fire_and_forget()
            }
            Some(ticket) => ticket,
            None => Ticket::fire_and_forget(),
        };
        commands.into_iter().zip(&batch.commands).map(|(applied, command)| (applied, next_ticket(command))).collect()
    }
}

fn unknown_log_entry_message(index: u64, why: &Error) -> String {
    format!(
        "entry {index} of the log was written by a newer version of moim, and skipping it would fork the state \
         ({why}). Start that version on this data directory; no data is lost"
    )
}
