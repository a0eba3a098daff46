//! The I/O of a [failover](super::failover): dials the leader, and asks the other voters whether they have lost it too.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{
    Election,
    failover::LossResponse,
    sample::{DialOutcome, LossPoll},
};
use crate::{
    cluster::latency::Latency,
    error::Error,
    net::{CallRequest, CallResponse, Lane, dial},
    raft::{NodeId, Peer, Vote},
};

/// Timeout for dialing the leader, on top of the round trips that this takes.
const LEADER_DIAL_TIMEOUT: Duration = Duration::from_millis(200);

pub fn dial_timeout(latency: Latency) -> Duration {
    LEADER_DIAL_TIMEOUT + latency.round_trip * 4
}

/// Timeout for a voter's response. The voter dials the leader first.
pub fn poll_timeout(latency: Latency) -> Duration {
    dial_timeout(latency) * 2
}

impl Election {
    /// Handles [`CallRequest::HasLost`]. Returns this node's last log index, if it has lost the leader of that term.
    pub async fn confirm_leader_loss(&self, term: u64) -> Option<u64> {
        let sample = self.sample();
        let response = self.state.lock().loss_response(&sample, term);
        let is_lost = match response {
            LossResponse::Lost => true,
            LossResponse::NotLost => false,
            LossResponse::LostIfDialFails => self.dial_leader(sample.vote).await == DialOutcome::Lost,
        };
        // Read the index only now, because the leader's last entries may have arrived during the dial.
        is_lost.then(|| self.consensus.log.last_index().unwrap_or(0))
    }

    /// Polls the voters. Older versions do not know the request, and count as not having lost the leader.
    pub(super) async fn poll_voters(&self, leader: Vote) -> LossPoll {
        let request = CallRequest::HasLost { term: leader.leader_id().term };
        let poll = async |(id, peer): (NodeId, Peer)| {
            let response = self.peers.call(id, &peer.addr, &request, poll_timeout(self.consensus.latency())).await;
            let Ok(CallResponse::Lost(Some(last_index))) = response else { return None };
            Some((id, last_index))
        };
        let mut others = self.consensus.voters();
        others.retain(|(id, _)| *id != self.local.node() && *id != leader.leader_id().voted_for);
        let (dial, responses) = tokio::join!(self.dial_leader(leader), join_all(others.into_iter().map(poll)));
        LossPoll { dial, lost_by: responses.into_iter().flatten().collect() }
    }

    async fn dial_leader(&self, leader: Vote) -> DialOutcome {
        let id = leader.leader_id().voted_for;
        let Some(peer) = self.consensus.member_by_id(id) else { return DialOutcome::Unknown };
        let connection = dial(&self.local, &peer.addr, Lane::Call, Some(id));
        match timeout(dial_timeout(self.consensus.latency()), connection).await {
            Ok(Ok(_)) => DialOutcome::Alive,
            Ok(Err(Error::Unavailable(_))) => DialOutcome::Lost,
            Ok(Err(_)) | Err(_) => DialOutcome::Unknown,
        }
    }
}
