//! `/v1/retention/apply`: applies lowered history limits (a pending *fall*) without waiting for `history.grace`.

use std::{sync::Arc, time::Duration};

use axum::extract::State;
use moim_raft::{
    Store,
    command::Command,
    internal::{self, LimitSchedule},
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::{
    admin::common::{
        mutation_helpers::{MutationResponse, change_refused_error, propose_and_await_play},
        request_response::AdminFailure,
    },
    config::limit_falls::LimitFalls,
    node::Node,
};

/// How long to wait for the leader to act on the settings of a node that has just started.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(3);
const AGREEMENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize, JsonSchema)]
pub struct AppliedFall {
    /// The limits that were lowered. Empty if none was pending.
    limits: LimitFalls,
}

/// `POST /v1/retention/apply`
pub async fn apply_pending_fall(State(node): State<Arc<Node>>) -> Result<MutationResponse<AppliedFall>, AdminFailure> {
    let unsettled = || change_refused_error("a voter's settings are changing; see \"moim status\", and try again");
    let agreed = wait_for_agreement(&node.store).await.ok_or_else(unsettled)?;
    let limits = LimitFalls::pending(&agreed).unwrap_or_default();
    let next = agreed.after_fall();
    // The command applies only if `agreed` is still current, so it is proposed even if nothing is pending.
    propose_and_await_play(&node, Command::ScheduleLimits { seen: agreed.into(), next: next.clone().into() }).await?;
    let was_applied = node.store.read(internal::limit_schedule) == next;
    if !was_applied {
        return Err(unsettled());
    }
    let detail = limits.list("falls");
    Ok(MutationResponse::new(AppliedFall { limits }).with_audit_detail(detail))
}

/// Returns the schedule once it reflects every voter's settings. Without this wait, a request right after a reload
/// could miss the new value, or apply the typo that the reload corrected.
async fn wait_for_agreement(store: &Store) -> Option<LimitSchedule> {
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;
    loop {
        let voters = store.status().voters;
        let (schedule, voter_settings): (_, Vec<_>) = store.read(|state| {
            (internal::limit_schedule(state), voters.iter().map(|id| internal::declared_settings(state, *id)).collect())
        });
        // Only a cluster with a grace period waits for voters that have not declared their settings.
        let is_complete = schedule.grace_ms == 0 || voter_settings.iter().all(Option::is_some);
        // At time 0 no grace period has ended, so only the settings can change the schedule.
        let now = 0;
        if is_complete && schedule.with_voters(&voter_settings, now) == schedule {
            return Some(schedule);
        }
        if Instant::now() >= deadline {
            // Without a pending fall, the request cannot lower anything, so it needs no agreement.
            return schedule.pending.is_none().then_some(schedule);
        }
        sleep(AGREEMENT_POLL_INTERVAL).await;
    }
}
