//! Measures how each restart affected clients: how many moved to another node, and their reconnect *gaps*.
//!
//! The numbers are deltas of the *deploy record*, the cluster's totals for its latest deploy, so they agree with the
//! dashboard. Each measurement starts where the last one ended: a client that returns late is counted for the next
//! node, and the total stays exact.

use std::iter;

use moim_raft::level;
use serde::Deserialize;

use crate::{
    admin::status_types::DeploySummary,
    cli::{CliError, admin_client::ClusterPoller},
};

/// The clients that a restart disconnected, by outcome.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientMoves {
    pub moved: u64,
    pub recovered: u64,
    pub lost: u64,
    pub gaps_ms: Vec<u64>,
    /// The exact longest gap, whereas `gaps_ms` may be rounded down.
    pub longest_gap_ms: Option<u64>,
}

impl ClientMoves {
    /// Number of clients that have neither returned nor been lost yet.
    pub fn away(&self) -> u64 {
        self.moved.saturating_sub(self.recovered + self.lost)
    }

    pub fn add(&mut self, other: &Self) {
        self.moved += other.moved;
        self.recovered += other.recovered;
        self.lost += other.lost;
        self.gaps_ms.extend(&other.gaps_ms);
        self.longest_gap_ms = self.longest_gap_ms.max(other.longest_gap_ms);
    }

    /// Returns the difference between two deploy records. If they belong to different deploys, all of `now` counts.
    pub fn between(before: Option<&DeploySummary>, now: &DeploySummary) -> Self {
        let is_same_deploy = |before: &&DeploySummary| before.at == now.at;
        let before = before.filter(is_same_deploy);
        let growth = |count: fn(&DeploySummary) -> u64| count(now).saturating_sub(before.map_or(0, count));

        // `gaps` is a histogram. Expand each bucket's growth into one gap per client.
        let clients_before = |ms| {
            let mut buckets = before.iter().flat_map(|before| &before.gaps);
            buckets.find(|[bucket_ms, _]| *bucket_ms == ms).map_or(0, |[_, clients]| *clients)
        };
        let gaps_ms: Vec<u64> = now
            .gaps
            .iter()
            .flat_map(|&[ms, clients]| iter::repeat_n(ms, clients.saturating_sub(clients_before(ms)) as usize))
            .collect();
        // The record's exact maximum belongs to these moves only if it has grown. Otherwise, use the highest bucket.
        let longest_before = before.and_then(DeploySummary::longest_gap_ms);
        let new_longest = now.longest_gap_ms().filter(|ms| longest_before.is_none_or(|longest| *ms > longest));
        Self {
            moved: growth(|deploy| deploy.moved),
            recovered: growth(|deploy| deploy.recovered),
            lost: growth(|deploy| deploy.lost),
            longest_gap_ms: new_longest.or(gaps_ms.last().copied()),
            gaps_ms,
        }
    }
}

/// Marks how far moves have been measured.
#[derive(Clone)]
pub enum MoveCursor {
    /// The deploy record, and the log position where it was read.
    Deploy { position: u64, record: Option<DeploySummary> },
    /// A position in `GET /v1/gaps`, for clusters below [`level::DEPLOY_MARKS`], whose deploy record misses clients.
    Gaps { position: u64 },
}

/// Response to `GET /v1/gaps?after=<position>`: the sessions that were resumed or opened after that position.
#[derive(Deserialize)]
struct SessionGapsResponse {
    /// The position of the last command that this response covers.
    position: u64,
    gaps: Vec<SessionGapRow>,
    resumed: u64,
    #[serde(default, rename = "fresh")]
    opened: u64,
}

#[derive(Deserialize)]
struct SessionGapRow {
    ms: u64,
}

impl MoveCursor {
    /// Returns a cursor at the current position. It ends the previous deploy record, so that the next covers only this
    /// command's restarts.
    pub async fn begin(poller: &ClusterPoller) -> Result<Self, CliError> {
        let admin = poller.client();
        let cluster = poller.latest();
        Ok(if cluster.level >= Some(level::DEPLOY_MARKS) {
            admin.post("/v1/deploy/end").await?;
            Self::Deploy { position: cluster.position, record: cluster.deploy.clone() }
        } else {
            Self::Gaps { position: admin.get_json::<SessionGapsResponse>("/v1/gaps?after=0").await?.position }
        })
    }

    /// Returns the moves since this cursor and a new cursor after them, or `None` if the responding node lags behind
    /// this cursor. `expected` is how many clients must have moved, which `GET /v1/gaps` cannot tell.
    pub async fn read(&self, poller: &ClusterPoller, expected: u64) -> Result<Option<(ClientMoves, Self)>, CliError> {
        match self {
            Self::Deploy { position, record } => {
                let cluster = poller.latest();
                let Some(deploy) = &cluster.deploy else { return Ok(None) };
                if cluster.position < *position {
                    return Ok(None);
                }
                let moves = ClientMoves::between(record.as_ref(), deploy);
                Ok(Some((moves, Self::Deploy { position: cluster.position, record: Some(deploy.clone()) })))
            }
            Self::Gaps { position } => {
                let response: SessionGapsResponse =
                    poller.client().get_json(&format!("/v1/gaps?after={position}")).await?;
                let gaps_ms: Vec<u64> = response.gaps.iter().map(|gap| gap.ms).collect();
                let recovered = response.resumed + response.opened;
                let longest_gap_ms = gaps_ms.iter().copied().max();
                let moves = ClientMoves { moved: recovered.max(expected), recovered, lost: 0, gaps_ms, longest_gap_ms };
                Ok(Some((moves, Self::Gaps { position: response.position.max(*position) })))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn deploy(at: u64, [moved, recovered, lost]: [u64; 3], gaps: &[[u64; 2]], max: u64) -> DeploySummary {
        serde_json::from_value(json!({
            "nodes": [], "at": at, "took_ms": 0, "running": false, "moved": moved, "recovered": recovered, "lost": lost,
            "away": 0, "gap_ms": { "p50": 0, "p99": 0, "max": max }, "gaps": gaps,
        }))
        .expect("a deploy")
    }

    #[test]
    fn moves_are_the_growth_of_the_deploy_record() {
        let first = deploy(1, [3, 2, 0], &[[50, 1], [992, 1]], 999);
        let second = deploy(1, [7, 5, 1], &[[50, 3], [60, 1], [992, 1]], 999);
        let moves = ClientMoves::between(Some(&first), &second);
        assert_eq!(
            moves,
            ClientMoves { moved: 4, recovered: 3, lost: 1, gaps_ms: vec![50, 50, 60], longest_gap_ms: Some(60) }
        );
        let mut all = ClientMoves::between(None, &first);
        all.add(&moves);
        assert_eq!((all.moved, all.recovered, all.lost, all.away(), all.longest_gap_ms), (7, 5, 1, 1, Some(999)));
    }

    #[test]
    fn record_of_a_new_deploy_counts_in_full() {
        let old = deploy(1, [9, 9, 0], &[[50, 9]], 50);
        let new = deploy(2, [1, 1, 0], &[[50, 1]], 50);
        assert_eq!(ClientMoves::between(Some(&old), &new), ClientMoves::between(None, &new));
    }
}
