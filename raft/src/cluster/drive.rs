//! The task that sends this node's batches to the leader, one after another. Each is retried until this node has
//! applied it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    clock::Clock,
    consensus::{Consensus, unwritten},
    leader::LeaderClient,
};
use crate::{
    codec::{self, Kind},
    command::{Batch, Command},
    error::{Error, Result},
    machine::Replica,
    net::{CallRequest, CallResponse, Forwarded, FromLeader, Local, REMOVED},
    propose::{Landed, Proposals, Ticket},
    raft::Payload,
};

/// Timeout for the leader to append, commit and respond. The batch is retried after it.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before a failed batch is retried.
const RETRY: Duration = Duration::from_millis(20);
/// Delay between the end of an incarnation and the start of the next one.
const RESTART: Duration = Duration::from_millis(200);

/// Interval between two rounds of probes of a removed node, and the timeout of each probe.
const KNOCK: Duration = Duration::from_millis(200);

pub(crate) struct Driver {
    pub local: Arc<Local>,
    pub leader: LeaderClient,
    pub clock: Arc<Clock>,
    pub proposals: Arc<Proposals>,
    pub replica: Arc<Replica>,
    pub info: crate::command::NodeInfo,
    /// True while an incarnation of this node is live.
    pub started: watch::Sender<bool>,
}

impl Driver {
    /// Runs one incarnation after another, until the disk fails or the node is removed. Returns the reason.
    pub async fn run(&self) -> Error {
        loop {
            if let Err(e) = self.live().await {
                return e;
            }
            let me = self.local.node();
            if self.replica.read(|state| state.is_removed(me)) {
                self.started.send_replace(false);
                self.proposals.refuse("this node was removed from its cluster");
                return self.leave().await;
            }
            self.started.send_replace(false);
            self.proposals.refuse("this node was declared down, or has fallen behind the log, and is starting again");
            tokio::time::sleep(RESTART).await;
        }
    }

    /// Waits until the others expel this removed node, which it learns by probing them. A removed voter keeps voting
    /// until Raft does not need it any more, because the change that removes it may need its vote.
    pub async fn leave(&self) -> Error {
        tracing::info!("this node was removed from its cluster. It stops as soon as Raft does not need its vote");
        let mut told = self.local.expelled();
        let knocking = async {
            loop {
                for (id, peer) in self.leader.consensus.members().into_iter().filter(|(id, _)| *id != self.local.node())
                {
                    _ = self.leader.peers.call(id, &peer.addr, &CallRequest::Probe, KNOCK).await;
                }
                tokio::time::sleep(KNOCK).await;
            }
        };
        tokio::select! {
            _ = told.wait_for(|told| *told) => {}
            () = knocking => {}
        }
        Error::refused(REMOVED)
    }

    /// Runs one incarnation, from its first command to its end.
    async fn live(&self) -> Result<()> {
        // The state has caught up by now, so it knows every earlier start of this node.
        let known = self.replica.read(|state| state.node(self.local.node()).map_or(0, |node| node.incarnation));
        let incarnation = self.local.identity().next_incarnation(known)?;
        self.proposals.begin(incarnation);
        tracing::info!(incarnation, "this node starts in its cluster");
        let started = vec![Command::Started(self.info.clone())];
        let mut batch = self.proposals.fly(self.local.node(), incarnation, 1, started, vec![Ticket::nobody()]);
        let mut landed = self.proposals.landed();
        loop {
            let last = self.deliver(&batch).await?;
            if last.over {
                return Ok(());
            }
            if batch.sequence == 1 {
                self.proposals.accept();
                self.started.send_replace(true);
            }
            let over = landed.wait_for(|l| l.incarnation == incarnation && l.over);
            batch = tokio::select! {
                batch = self.proposals.next_batch(self.local.node(), last) => batch,
                _ = over => return Ok(()),
            };
        }
    }

    /// Sends a batch until this node has applied it or its incarnation has ended.
    async fn deliver(&self, batch: &Batch) -> Result<Landed> {
        let landed = || self.landed(batch);
        loop {
            let mut leaders = self.leader.consensus.leaders();
            // The leader's id, which is known even if the leader is no member any more and has no address. The batch
            // waits for the end of its leadership.
            let leads = leaders.now();
            tokio::select! {
                biased;
                last = landed() => return last,
                sent = self.send(batch) => match sent {
                    // The batch is committed. It is sent again only if it turns out to have had no effect.
                    Ok(index) => {
                        self.proposals.taken();
                        match self.comes_by(index, landed()).await {
                            Some(last) => return last,
                            None => tokio::time::sleep(RETRY).await,
                        }
                    }
                    Err(Error::Fatal(why)) => return Err(Error::Fatal(why)),
                    Err(why) => {
                        tracing::debug!("a batch was not accepted, and is retried: {why}");
                        tokio::time::sleep(RETRY).await;
                    }
                },
                // Stops a call to a leader that is gone as soon as another one is elected.
                () = leaders.wait_for(|now| *now != leads) => {}
            }
        }
    }

    /// Waits until this node has applied that index. Returns the progress, or `None` if the batch had no effect there.
    /// There is no timeout: while the player's backpressure delays apply, a retry would only make the log longer.
    async fn comes_by(&self, index: u64, landed: impl Future<Output = Result<Landed>>) -> Option<Result<Landed>> {
        let mut applied = self.replica.applied();
        tokio::select! {
            biased;
            last = landed => Some(last),
            // This ends early only if the state machine stops, which the other branch reports.
            Ok(_) = applied.wait_for(|applied| *applied >= index) => None,
        }
    }

    async fn landed(&self, batch: &Batch) -> Result<Landed> {
        let mut landed = self.proposals.landed();
        let here = |l: &Landed| l.incarnation == batch.incarnation && (l.over || l.sequence >= batch.sequence);
        landed.wait_for(here).await.map(|last| *last).map_err(|_| Error::fatal("the state machine has stopped"))
    }

    /// Sends a batch to the leader, which appends it. Returns the index at which it was committed.
    async fn send(&self, batch: &Batch) -> Result<u64> {
        let here = async { append(&self.leader.consensus, &self.clock, batch.clone()).await.map(FromLeader::Leader) };
        let request = || Ok(CallRequest::Forward { batch: codec::encode(Kind::Batch, batch)?.into() });
        let read = |response| match response {
            CallResponse::Forwarded(Forwarded::Accepted { index }) => Some(FromLeader::Leader(index)),
            CallResponse::Forwarded(Forwarded::NotLeader { .. }) => Some(FromLeader::nobody()),
            _ => None,
        };
        self.leader.ask(SEND_TIMEOUT, here, request, read).await
    }
}

/// Stamps a batch with this node's time and appends it. Returns the index at which it was committed.
///
/// # Errors
/// `Unavailable` when this node does not lead, stops leading meanwhile, or has a full disk. `Fatal` when Raft has
/// stopped.
pub(crate) async fn append(consensus: &Consensus, clock: &Clock, mut batch: Batch) -> Result<u64> {
    consensus.space.check()?;
    batch.stamp = clock.stamp();
    let payload = Payload(Bytes::from(codec::encode(Kind::Batch, &batch)?));
    match consensus.raft.client_write(payload).await {
        Ok(written) => Ok(written.log_id.index),
        Err(e) => Err(unwritten(e)),
    }
}
