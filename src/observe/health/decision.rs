//! A pure function that decides whether a node is ready, admits new clients, and keeps its existing ones.
//!
//! Invariants:
//! - A node that cannot keep its guarantees (not in a cluster, without a quorum, behind, draining) is not ready, and
//!   gives the reason.
//! - A node that is not ready admits no new clients, because it could not serve them. There are exceptions (see
//!   `refuses_clients_for`), such as a drain: balancers send clients until they notice it, and the node can serve them.
//! - A node that cannot serve for a lasting reason also releases its clients, unless the other nodes are no better off.
//! - A node that admits nobody [withdraws](crate::observe::service): it is not ready for balancers, but keeps its
//!   clients and its vote.
//! - A rolling replacement of machines takes "ready" to mean that the next one may be stopped, so a new node is not
//!   ready until the cluster can afford that (`Cause::NoVote`). This check stops once the node has been ready.
//! - A node that was cut off is not ready until it has everything that was committed meanwhile. Its peers may have
//!   declared it down, in which case it has to start again.

use std::time::Duration;

use moim_raft::{
    StoreStatus,
    cluster::{
        clock::CLOCK_SKEW_MAX_MS,
        divergence::DIVERGENCE_ADVICE,
        limits::{CAUGHT_UP_LAG_MAX, READY_WITHOUT_LEADER_TIMEOUT},
        progress::{Progress, ServiceLevel, StallCause},
    },
};

pub struct Sample {
    pub status: StoreStatus,
    pub progress: Progress,
    pub has_yielded_address: bool,
    pub uptime: Duration,
    /// The `node.isolation` setting.
    pub isolation: Duration,
    pub is_serving: bool,
    pub is_stopping: bool,
    pub is_draining: bool,
    pub drain_refuses_clients: bool,
    pub is_catching_up: bool,
    /// Why the cluster cannot afford to lose a voter yet.
    pub no_vote: Option<String>,
    pub withdrawal: Option<String>,
    /// Why the node has no capacity for another connection.
    pub full: Option<String>,
}

pub struct HealthDecision {
    pub service: ClientService,
    /// All reasons why the node is not ready, most important first.
    pub reasons: Vec<Reason>,
}

/// How a node serves clients. Each variant offers less than the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientService {
    /// The node admits new clients. It is also ready if the decision has no reasons.
    Admit,
    /// The node refuses new clients, but keeps its existing ones.
    Refuse(Cause),
    /// The node also disconnects its clients, which recover on other nodes.
    Release { cause: Cause, why: &'static str },
}

pub struct Reason {
    pub cause: Cause,
    pub why: String,
}

/// Why a node is not ready. `src/docs/operate/troubleshooting.md` explains each cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Stopping,
    Draining,
    Stalled,
    Forming,
    Starting,
    Elsewhere,
    Behind,
    Stuck,
    Isolated,
    Clock,
    Diverged,
    Disk,
    NoVote,
    CannotAdmit,
    Full,
}

impl Cause {
    /// The body of `/readyz`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Stopping => "stopping",
            Self::Draining => "draining",
            Self::Stalled => "stalled",
            Self::Forming => "forming",
            Self::Starting => "starting",
            Self::Elsewhere => "elsewhere",
            Self::Behind => "behind",
            Self::Stuck => "stuck",
            Self::Isolated => "isolated",
            Self::Clock => "clock",
            Self::Diverged => "diverged",
            Self::Disk => "disk",
            Self::NoVote => "no_vote",
            Self::CannotAdmit => "cannot_admit",
            Self::Full => "full",
        }
    }

    /// True if the node is still healthy, and only load balancers must avoid it.
    pub fn is_only_for_balancers(self) -> bool {
        matches!(self, Self::CannotAdmit | Self::Full)
    }
}

pub fn decide(sample: &Sample) -> HealthDecision {
    let reasons = sample.reasons();
    let refusal = reasons.iter().map(|reason| reason.cause).find(|cause| sample.refuses_clients_for(*cause));
    let service = match (refusal, sample.release_reason()) {
        (Some(cause), Some(why)) => ClientService::Release { cause, why },
        (Some(cause), None) => ClientService::Refuse(cause),
        // Every reason to release clients comes with a cause for refusing them, so none is ignored here.
        (None, _) => ClientService::Admit,
    };
    HealthDecision { service, reasons }
}

impl Sample {
    fn reasons(&self) -> Vec<Reason> {
        let Self { status, progress, .. } = self;
        let mut reasons = Vec::new();
        let mut add = |cause, why: String| reasons.push(Reason { cause, why });
        if self.is_stopping {
            add(Cause::Stopping, "this node is stopping".to_owned());
        }
        if self.is_draining {
            add(Cause::Draining, "this node is being taken out of service".to_owned());
        }

        let is_stalled = progress.service != ServiceLevel::Serve || progress.cut_off_for >= self.isolation;
        // A stall is listed in one of two places. A stalled disk comes here, because it causes the reasons that follow.
        // Any other stall comes after `Isolated` and `Stuck`, which say more about it.
        let is_disk_stalled =
            is_stalled && progress.stall.as_ref().is_some_and(|stall| stall.cause == StallCause::Disk);
        let stall_text = || progress.stall.as_ref().map_or(RECOVERING_TEXT.to_owned(), ToString::to_string);
        if is_disk_stalled {
            add(Cause::Stalled, stall_text());
        }

        // Each of these is an explanation, or empty if there is none.
        let StoreStatus { waiting: why_no_cluster, entering: why_not_started, elsewhere: why_elsewhere, .. } = status;
        if !why_no_cluster.is_empty() {
            add(Cause::Forming, why_no_cluster.clone());
        } else if !status.started || !self.is_serving {
            // A snapshot is listed below, with fresher figures.
            let why = if progress.snapshot.is_some() { "" } else { why_not_started };
            add(Cause::Starting, not_ready_starting_text(why));
        }
        if !why_elsewhere.is_empty() {
            add(Cause::Elsewhere, why_elsewhere.clone());
        }

        let silence_max = READY_WITHOUT_LEADER_TIMEOUT.min(self.isolation);
        let is_isolated = status.silent_for.is_none_or(|silent| silent >= silence_max);
        // A node that waits for a snapshot may also seem isolated, stuck or stalled, which would suggest a fault.
        if let Some(stage) = progress.snapshot {
            add(Cause::Behind, stage.to_string());
        } else if is_isolated {
            add(Cause::Isolated, not_ready_isolated_text(status.silent_for, status.refused.as_deref()));
        } else if self.is_catching_up {
            add(Cause::Behind, "this node was cut off, and does not know yet what was committed meanwhile".to_owned());
        } else if !is_disk_stalled && let Some(time) = self.stuck_for() {
            add(Cause::Stuck, not_ready_log_stuck_text(time));
        }
        if is_stalled && !is_disk_stalled && progress.snapshot.is_none() {
            add(Cause::Stalled, stall_text());
        }

        if let Some(off) = status.clock_off_ms.filter(|off| off.abs() > CLOCK_SKEW_MAX_MS) {
            add(Cause::Clock, not_ready_clock_skew_text(off));
        }
        if let Some(index) = self.diverged_at() {
            add(Cause::Diverged, not_ready_diverged_text(index));
        }
        if let Some(why) = &status.disk_full {
            add(Cause::Disk, why.clone());
        }
        let lag = status.committed.saturating_sub(status.applied);
        if lag > CAUGHT_UP_LAG_MAX && progress.snapshot.is_none() {
            add(Cause::Behind, format!("{lag} committed entries are not applied yet"));
        }

        // No vote can move without a quorum, so the explanation would mislead.
        if let Some(why) = self.no_vote.as_ref().filter(|_| !is_isolated) {
            add(Cause::NoVote, why.clone());
        }
        if let Some(why) = &self.withdrawal {
            add(Cause::CannotAdmit, why.clone());
        }
        if let Some(why) = &self.full {
            add(Cause::Full, why.clone());
        }
        reasons
    }

    fn refuses_clients_for(&self, cause: Cause) -> bool {
        match cause {
            Cause::Draining => self.drain_refuses_clients,
            Cause::NoVote => false,
            _ => !cause.is_only_for_balancers(),
        }
    }

    fn release_reason(&self) -> Option<&'static str> {
        // A node that has had no contact yet counts as isolated since it started.
        let silent_for = self.status.silent_for.unwrap_or(self.uptime);
        if self.has_yielded_address {
            Some("another cluster has a member at this node's address")
        } else if self.diverged_at().is_some() {
            Some("this node's state differs from that of the majority")
        } else if self.progress.service == ServiceLevel::Release {
            Some("this node has stalled, and the others have not")
        } else if silent_for.max(self.stuck_for().unwrap_or_default()) >= self.isolation {
            Some("this node has had no contact with a leader for node.isolation")
        } else if self.progress.cut_off_for >= self.isolation {
            Some("this node's link has been stalled or flapping for node.isolation")
        } else {
            None
        }
    }

    /// How long this node's proposals have been failing to reach the log, unless commits are slow on every node.
    fn stuck_for(&self) -> Option<Duration> {
        if self.progress.is_cluster_slow { None } else { self.status.stuck_for }
    }

    /// The index where this node's state was found to differ from the majority's.
    fn diverged_at(&self) -> Option<u64> {
        let divergence = self.status.diverged.as_ref()?;
        divergence.wrong.contains(&self.status.node).then_some(divergence.index)
    }
}

const RECOVERING_TEXT: &str = "this node had stalled, and is ready again once it has made progress for a while";

fn not_ready_starting_text(why: &str) -> String {
    if why.is_empty() {
        "this node has not started in its cluster yet".to_owned()
    } else {
        format!("this node has not started in its cluster yet: {why}")
    }
}

fn not_ready_isolated_text(silent: Option<Duration>, refused: Option<&str>) -> String {
    let heard = match silent {
        Some(silent) => format!("no contact with a leader that has a quorum for {} ms", silent.as_millis()),
        None => "no contact yet with a leader that has a quorum (if the others have one, check --advertise-peer, \
                 --peer and firewalls)"
            .to_owned(),
    };
    match refused {
        Some(why) => format!("{heard}; {why}"),
        None => heard,
    }
}

fn not_ready_log_stuck_text(time: Duration) -> String {
    format!(
        "this node hears from a leader, but none of its proposals has reached the log for {} ms: check that it can \
         make outgoing connections to the other nodes' peer addresses",
        time.as_millis()
    )
}

fn not_ready_diverged_text(index: u64) -> String {
    format!("this node's state differs from that of the majority (compared at index {index}): {DIVERGENCE_ADVICE}")
}

fn not_ready_clock_skew_text(off_ms: i64) -> String {
    let seconds = off_ms.unsigned_abs() / 1000;
    let side = if off_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "this node's wall clock is {seconds} s {side} the median of the voters, and the limit is {} s: correct it and \
         keep it synchronised (chrony, ntpd); then the node is ready again automatically",
        CLOCK_SKEW_MAX_MS / 1000
    )
}

#[cfg(test)]
mod tests;
