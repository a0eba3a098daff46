//! The task that starts each incarnation of this node and sends its batches to the leader. The leader's side is
//! [`stamp_and_append_batch`].
//!
//! Batches are pipelined within a [`BatchWindow`]. After a failure or a leader change, the oldest batch is retried
//! alone until this node has applied it, and then the later ones are resent (go-back-N).

mod window;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesOrdered};
use tokio::{sync::watch, task::unconstrained, time::Instant};
use tokio_util::task::TaskTracker;

use self::window::BatchWindow;
use super::{
    clock::{self, Clock},
    leader_client::LeaderClient,
    members::OwnVote,
    raft_handle::{RaftHandle, map_write_error},
    rollback::{RollbackCheck, Start},
};
use crate::{
    codec::{self, EnvelopeKind},
    command::{Batch, Command, Incarnation},
    error::{Error, Result},
    level,
    machine::Replica,
    net::{BatchForwardResult, CallRequest, CallResponse, FromLeader, LocalNode, NODE_REMOVED_MESSAGE},
    propose::{OwnBatchProgress, Proposals, Ticket},
    raft::EncodedBatch,
};

/// How long the leader may take to append, commit and respond before the batch is retried.
const BATCH_SEND_TIMEOUT: Duration = Duration::from_secs(2);
const BATCH_RETRY_DELAY: Duration = Duration::from_millis(20);
const NEXT_INCARNATION_DELAY: Duration = Duration::from_millis(200);

/// How often a removed node probes the others, and the timeout of each probe.
const EXPULSION_PROBE_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct BatchSender {
    pub local: Arc<LocalNode>,
    pub leader: LeaderClient,
    pub clock: Arc<Clock>,
    pub proposals: Arc<Proposals>,
    pub replica: Arc<Replica>,
    pub rollback: Arc<RollbackCheck>,
    pub own_vote: Arc<OwnVote>,
    /// Tracks writes to the data directory, so that the store waits for them before it unlocks the directory.
    pub tasks: TaskTracker,
    pub node_info: crate::command::NodeInfo,
    /// True while an incarnation of this node is live.
    pub started: watch::Sender<bool>,
}

impl BatchSender {
    /// Runs one incarnation after another, until the disk fails or the node is removed. Returns the reason.
    pub async fn run(&self) -> Error {
        loop {
            if let Err(e) = self.run_incarnation().await {
                return e;
            }
            let me = self.local.node();
            let is_removed = self.replica.read(|state| state.is_removed(me));
            self.started.send_replace(false);
            if is_removed {
                self.proposals.refuse("this node was removed from its cluster");
                return self.wait_for_expulsion().await;
            }
            self.proposals.refuse("this node was declared down, or has fallen behind the log, and is starting again");
            tokio::time::sleep(NEXT_INCARNATION_DELAY).await;
        }
    }

    /// Probes the other nodes until one *expels* this removed node by refusing it. A removed voter keeps voting until
    /// then, because the membership change that removes it may need its vote.
    pub async fn wait_for_expulsion(&self) -> Error {
        tracing::info!("this node was removed from its cluster. It stops as soon as Raft does not need its vote");
        let mut expelled = self.local.expelled();
        let probing = async {
            loop {
                let members = self.leader.consensus.members();
                for (id, peer) in members.into_iter().filter(|(id, _)| *id != self.local.node()) {
                    _ = self.leader.peers.call(id, &peer.addr, &CallRequest::Probe, EXPULSION_PROBE_INTERVAL).await;
                }
                tokio::time::sleep(EXPULSION_PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = expelled.wait_for(|expelled| *expelled) => {}
            () = probing => {}
        }
        Error::refused(NODE_REMOVED_MESSAGE)
    }

    async fn run_incarnation(&self) -> Result<()> {
        let is_first_in_process = self.proposals.incarnation() == 0;
        let is_cold = is_first_in_process && self.rollback.wait_until_passed().await == Start::Cold;
        let incarnation = self.persist_next_incarnation().await?;
        self.proposals.begin_incarnation(incarnation);
        tracing::info!(incarnation, "this node is starting in its cluster");

        // The first batch announces the incarnation, and whether this node can take over a vote.
        let mut commands = vec![self.start_command(is_cold)];
        commands.extend(self.own_vote.first_declaration());
        let tickets = commands.iter().map(|_| Ticket::fire_and_forget()).collect();
        let sequence = 1;
        let first = self.proposals.start_batch(self.local.node(), incarnation, sequence, commands, tickets);
        let has_incarnation_ended = self.send_until_applied(&first).await?.over;
        if has_incarnation_ended {
            return Ok(());
        }

        self.proposals.accept();
        self.started.send_replace(true);
        let mut window = BatchWindow::default();
        while let Some(oldest) = self.send_pipelined(incarnation, &mut window).await {
            self.send_until_applied(&oldest).await?;
        }
        Ok(())
    }

    /// Sends the window's batches, then new ones. Returns the oldest batch when it needs a retry, or `None` when the
    /// incarnation has ended.
    async fn send_pipelined(&self, incarnation: Incarnation, window: &mut BatchWindow) -> Option<Arc<Batch>> {
        let mut progress = self.proposals.watch_batch_progress();
        let mut leader_watch = self.leader.consensus.watch_leader();
        let mut known_leader = leader_watch.current();
        // Attempts are `unconstrained`, or tokio could make one yield before it sends, letting a later batch overtake.
        let attempt = |batch: Arc<Batch>| {
            unconstrained(async move {
                // A failed batch stays unapplied and is retried. If the error is fatal, that retry reports it.
                _ = self.send_once(&batch).await;
                batch.sequence
            })
        };
        window.remove_applied(progress.borrow().sequence);
        let mut attempts: FuturesOrdered<_> = window.batches().cloned().map(attempt).collect();
        // A successful attempt ends only after its batch is applied, so a batch has failed if its attempt has ended
        // and it is still in the window.
        let mut attempts_ended_up_to = 0;
        loop {
            let applied = *progress.borrow_and_update();
            if applied.over || applied.incarnation != incarnation {
                return None;
            }
            window.remove_applied(applied.sequence);
            if let Some(oldest) = window.batches().next()
                && oldest.sequence <= attempts_ended_up_to
            {
                // Later batches may already be marked as committed. Undo that until the retry succeeds.
                self.proposals.mark_committed_up_to(applied.sequence);
                return Some(oldest.clone());
            }
            let newest_sent = window.batches().next_back().map_or(applied.sequence, |batch| batch.sequence);
            let last_sent = OwnBatchProgress { sequence: newest_sent, ..applied };
            tokio::select! {
                biased;
                _ = progress.changed() => {}
                () = leader_watch.wait_for(|leader| *leader != known_leader) => {
                    // Everything that went to the old leader counts as failed.
                    known_leader = leader_watch.current();
                    attempts_ended_up_to = newest_sent;
                    attempts = FuturesOrdered::new();
                }
                Some(sequence) = attempts.next() => attempts_ended_up_to = sequence,
                Some(batch) = self.next_batch(window, last_sent) => {
                    attempts.push_back(attempt(batch.clone()));
                    window.push(batch, Instant::now());
                }
            }
        }
    }

    /// Waits for commands, and batches them once the window allows it. Returns `None` if the window is full.
    async fn next_batch(&self, window: &BatchWindow, last_sent: OwnBatchProgress) -> Option<Arc<Batch>> {
        self.proposals.wait_for_commands().await;
        // With a round trip of zero, the window holds a single batch.
        let round_trip = match self.local.round_trips.most_distant() {
            Some(round_trip) if self.proposals.cluster_supports(level::PIPELINING) => round_trip,
            _ => Duration::ZERO,
        };
        let delay = window.delay_of_next(round_trip, Instant::now())?;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        Some(Arc::new(self.proposals.next_batch(self.local.node(), last_sent).await))
    }

    /// Sends a batch, and waits until this node has applied its entry or the attempt has failed. Returns only fatal
    /// errors. The wait has no timeout: if a slow player delays apply, a retry would only lengthen the log.
    async fn send_once(&self, batch: &Batch) -> Result<()> {
        match self.send_to_leader(batch).await {
            Ok(index) => {
                self.proposals.mark_committed_up_to(batch.sequence);
                _ = self.replica.applied().wait_for(|applied| *applied >= index).await;
            }
            Err(Error::Fatal(why)) => return Err(Error::Fatal(why)),
            Err(why) => tracing::debug!("a batch was not accepted, and will be retried: {why}"),
        }
        Ok(())
    }

    /// Persists the next incarnation number. The write holds no lock or runtime thread, so that the node still
    /// responds if its disk hangs.
    async fn persist_next_incarnation(&self) -> Result<u64> {
        // The state has caught up by now, so it knows every earlier start of this node.
        let last_in_state = self.replica.read(|state| state.node(self.local.node()).map_or(0, |node| node.incarnation));
        let write = self.local.identity().incarnation_writer(last_in_state);
        let incarnation = self.tasks.spawn_blocking(write).await.map_err(Error::fatal)??;
        self.local.identity().set_stored_incarnation(incarnation);
        Ok(incarnation)
    }

    /// A start is *cold* if all voters start together. They may have lost entries, so positions then skip ahead.
    fn start_command(&self, is_cold: bool) -> Command {
        let info = self.node_info.clone();
        self.replica.read(|state| {
            if !is_cold || !state.cluster_supports(level::COLD_STARTS) {
                return Command::Started(info);
            }
            #[expect(
                clippy::disallowed_methods,
                reason = "skips positions by the wall clock, because the state's time may have gone back"
            )]
            let position = state.cold_start_position(clock::wall_clock());
            Command::ColdStarted { info: info.into(), position }
        })
    }

    /// Sends a batch until this node has applied it or its incarnation has ended.
    async fn send_until_applied(&self, batch: &Batch) -> Result<OwnBatchProgress> {
        let until_applied = || self.wait_until_applied_or_ended(batch);
        loop {
            let mut leader_watch = self.leader.consensus.watch_leader();
            // Watch the leader's id rather than its address, which a leader that is no longer a member lacks.
            let known_leader = leader_watch.current();
            let send_and_back_off = async {
                self.send_once(batch).await?;
                tokio::time::sleep(BATCH_RETRY_DELAY).await;
                Ok(())
            };
            tokio::select! {
                biased;
                progress = until_applied() => return progress,
                sent = send_and_back_off => sent?,
                // Abandon the call to the old leader, or the delay after it, as soon as another is elected.
                () = leader_watch.wait_for(|leader| *leader != known_leader) => {}
            }
        }
    }

    async fn wait_until_applied_or_ended(&self, batch: &Batch) -> Result<OwnBatchProgress> {
        let mut progress = self.proposals.watch_batch_progress();
        let is_done = |last: &OwnBatchProgress| {
            last.incarnation == batch.incarnation && (last.over || last.sequence >= batch.sequence)
        };
        progress.wait_for(is_done).await.map(|last| *last).map_err(|_| Error::fatal("the state machine has stopped"))
    }

    /// Returns the batch's log index once it is committed.
    async fn send_to_leader(&self, batch: &Batch) -> Result<u64> {
        let append_locally = async {
            stamp_and_append_batch(&self.leader.consensus, &self.clock, &self.replica, batch.clone())
                .await
                .map(FromLeader::Leader)
        };
        let remote_request =
            || Ok(CallRequest::Forward { batch: codec::encode_with_envelope(EnvelopeKind::Batch, batch)?.into() });
        let index_from_response = |response| match response {
            CallResponse::Forwarded(BatchForwardResult::Accepted { index }) => Some(FromLeader::Leader(index)),
            CallResponse::Forwarded(BatchForwardResult::NotLeader { .. }) => Some(FromLeader::not_leader()),
            _ => None,
        };
        self.leader.request(BATCH_SEND_TIMEOUT, append_locally, remote_request, index_from_response).await
    }
}

/// Stamps a batch with this node's time and appends it. Returns its index once committed.
///
/// # Errors
/// `Unavailable` when this node does not lead, stops leading meanwhile, or has a full disk. `Fatal` when Raft has
/// stopped.
pub(crate) async fn stamp_and_append_batch(
    consensus: &RaftHandle,
    clock: &Clock,
    replica: &Replica,
    mut batch: Batch,
) -> Result<u64> {
    consensus.refuse_what_does_not_fit(replica, &mut batch)?;
    consensus.check_not_paused()?;
    batch.stamp = clock.batch_stamp();
    // The payload's spare capacity is freed, because the log's cache counts only an entry's length.
    let payload =
        EncodedBatch(Bytes::from(codec::encode_with_envelope(EnvelopeKind::Batch, &batch)?.into_boxed_slice()));
    match consensus.raft.client_write(payload).await {
        Ok(written) => Ok(written.log_id.index),
        Err(e) => Err(map_write_error(e)),
    }
}
