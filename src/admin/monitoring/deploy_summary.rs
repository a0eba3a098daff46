//! Summarizes the last deploy that the cluster recorded: how the node restarts affected clients.

use std::sync::Arc;

use axum::extract;
use moim_raft::{
    command::{Command, Stamp},
    internal,
    state::{self, State},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    admin::common::{
        mutation_helpers::{EmptyResponseData, MutationResponse, propose_and_await_play},
        request_response::AdminFailure,
    },
    node::Node,
};

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Deploy")]
pub struct DeploySummary {
    /// Names of the nodes, in restart order.
    nodes: Vec<String>,
    /// True if the figures omit the clients of the nodes in `uncounted`. Omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
    /// Names of the nodes that also stopped during the deploy, but are not in its record. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    uncounted: Vec<String>,
    /// Start time, in milliseconds since the Unix epoch.
    pub at: Stamp,
    took_ms: u64,
    /// True while one of the nodes is draining or restarting.
    running: bool,
    /// Sessions disconnected by a restart of their own or their proxying node: `recovered` + `lost` + `away`.
    pub moved: u64,
    /// Moved sessions whose client is back, even if it could not recover and got a new session.
    pub recovered: u64,
    /// Moved sessions whose client did not return within `session.ttl`.
    pub lost: u64,
    /// Moved sessions whose client may still return.
    away: u64,
    /// How long clients were disconnected. `null` if no client had to wait.
    gap_ms: Option<DeployGapPercentiles>,
    /// Histogram of these times, in ascending order: pairs of milliseconds and the number of clients.
    #[serde(default)]
    pub gaps: Vec<[u64; 2]>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GapMs")]
struct DeployGapPercentiles {
    p50: u64,
    p99: u64,
    max: u64,
}

impl DeploySummary {
    pub fn of(state: &State) -> Option<Self> {
        let deploy = state.last_deploy_stats()?;
        // Skips nodes that have since been removed (e.g. after recovering from a lost majority) and so have no name.
        let name_and_time = |drained: &state::DrainedNode| Some((state.node(drained.node)?.info.name, drained.since));
        let nodes: Vec<_> = deploy.nodes.iter().filter_map(name_and_time).collect();
        let name = |id| Some(state.node(id)?.info.name);
        let mut uncounted: Vec<_> = internal::uncounted_nodes(state, &deploy).into_iter().filter_map(name).collect();
        uncounted.sort();
        let last_change = deploy.changed;
        let began = nodes.first().map_or(last_change, |(_, since)| *since);
        Some(Self {
            nodes: nodes.into_iter().map(|(name, _)| name).collect(),
            partial: !uncounted.is_empty(),
            uncounted,
            at: state.time_of_day_at(began),
            took_ms: last_change.saturating_sub(began),
            running: state.drain_token().is_some(),
            moved: deploy.moved,
            recovered: deploy.recovered,
            lost: deploy.lost,
            away: deploy.unresumed_session_count(),
            gap_ms: deploy_gap_percentiles(&deploy),
            gaps: deploy.gaps.iter().map(|(ms, clients)| [*ms, *clients]).collect(),
        })
    }

    /// Exact length of the longest gap. The histogram rounds it down.
    pub fn longest_gap_ms(&self) -> Option<u64> {
        self.gap_ms.as_ref().map(|gap| gap.max)
    }
}

fn deploy_gap_percentiles(deploy: &state::Deploy) -> Option<DeployGapPercentiles> {
    Some(DeployGapPercentiles { p50: deploy.gap_ms(50)?, p99: deploy.gap_ms(99)?, max: deploy.longest_ms? })
}

/// `POST /v1/deploy/end`
pub async fn end_deploy(extract::State(node): extract::State<Arc<Node>>) -> Result<MutationResponse, AdminFailure> {
    propose_and_await_play(&node, Command::EndDeploy).await?;
    Ok(MutationResponse::new(EmptyResponseData {}))
}
