//! Collects a node's [`ServiceStatus`], and acts on it: the node withdraws if it cannot serve clients.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use moim_raft::NodeId;
use parking_lot::Mutex;

use super::Node;
use crate::{
    auth::AuthMode,
    config::comparison,
    limits::outcomes::{ClientCause, cause},
    observe::{
        metrics::PortCertificateExpiry,
        service::{
            Certainty, ServiceProblem, ServiceStatus, problem_kind,
            restrictions::Restrictions,
            verdict::{Judge, OwnNode},
            withdrawal::{OtherNode, withdrawal_reason},
        },
    },
};

/// Time after the hook's last failure for which the node counts as admitting nobody. A withdrawn node gets no clients, so it
/// learns of the hook's recovery only when it is ready again.
const HOOK_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Time for which a node that was full keeps that problem.
const FULL_MEMORY: Duration = Duration::from_secs(5);

/// Interval at which a node retries a new hook that has never worked. It is short enough to keep the node withdrawn.
const NEW_HOOK_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Time after which a client without a reply counts as not admitted.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The same while no worker is ready. These clients no longer count once one is.
const NO_WORKER_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct ServiceMonitor {
    /// The other nodes that have responded last. Lock it before `judge`.
    others: Mutex<Vec<OtherNode>>,
    judge: Mutex<Judge>,
    verdict: Mutex<Option<ServiceProblem>>,
    settings_fingerprint: OnceLock<String>,
    restrictions: OnceLock<Restrictions>,
}

impl ServiceMonitor {
    pub fn verdict(&self) -> Option<ServiceProblem> {
        self.verdict.lock().clone()
    }
}

impl Node {
    /// This node's report. `withdrawn` is left to the caller, which knows the other reasons against readiness.
    pub(crate) fn service_status(&self) -> ServiceStatus {
        let outcomes = &self.sessions.metrics.outcomes;
        let settings = self.service.settings_fingerprint.get_or_init(|| comparison::rules_fingerprint(&self.config));
        let keys = self.chat.auth.fingerprint();
        ServiceStatus {
            rules: format!("{settings}{keys}"),
            credentials: comparison::fingerprint(&format!("{:?} {} {keys}", self.config.auth, self.config.jwt.guests)),
            differs_from_peers: self.access_check.has_differences(),
            program: program_fingerprint().to_owned(),
            problems: self.service_problems(),
            withdrawn: false,
            recent: outcomes.recent(Instant::now()),
            last_admission_ms: outcomes.time_since_admission().map(|time| time.as_millis() as u64),
            has_balancer: !self.drain.balancers.time_to_detect_unready().is_zero(),
            was_probed: self.drain.balancers.was_probed(),
        }
    }

    pub(crate) fn restrictions(&self) -> &Restrictions {
        self.service.restrictions.get_or_init(|| Restrictions::of(&self.config))
    }

    /// Records the reports of all other members. `None` stands for one that has not responded.
    pub(crate) fn update_other_nodes(&self, reports: impl Iterator<Item = (NodeId, Option<OtherNode>)>) {
        let before = self.service.others.lock().clone();
        // One late response of the last old node must not end a withdrawal, so its report holds until it is declared down.
        let last_report = |id| {
            let is_live = self.store.read(|state| state.node(id).is_some_and(|node| node.live));
            before.iter().find(|other| other.id == id && is_live)?.after_missed_report()
        };
        let members: Vec<_> = reports.map(|(id, report)| report.or_else(|| last_report(id))).collect();
        let are_all = members.iter().all(Option::is_some);
        let others: Vec<_> = members.into_iter().flatten().collect();
        let own = self.service_status();
        self.service.judge.lock().observe(&own, &others, are_all);
        *self.service.others.lock() = others;
    }

    /// Compares this node with the others, and updates its readiness. Call it periodically.
    pub(crate) fn check_service(&self) {
        let others = self.service.others.lock();
        self.update_verdict(&others);
        let own = self.service_status();
        self.health.set_withdrawal(withdrawal_reason(&own, &others));
        let has_old_node = others.iter().any(|other| other.is_older && other.may_decide_otherwise(&own));
        self.chat.refused_sessions.set_old_node_may_admit(has_old_node);
        self.chat.refused_sessions.forget_old_refusals();
    }

    fn update_verdict(&self, others: &[OtherNode]) {
        let outcomes = &self.sessions.metrics.outcomes;
        let lacks_worker = self.workers.status().is_some_and(|workers| !workers.has_ready_worker());
        let drain = self.store.read(|state| state.drain_token());
        self.count_clients_without_reply(lacks_worker);
        let own = OwnNode {
            service: &self.service_status(),
            restrictions: self.restrictions(),
            recent: outcomes.recent_tally(Instant::now()),
            since_start: outcomes.totals(),
            lacks_worker,
            has_reached_backend: self.chat.hooks.as_ref().is_some_and(|hooks| hooks.failures.has_responded()),
            is_other_node_draining: drain.is_some_and(|token| token.node != self.store.node()),
            uptime: self.started_at.elapsed(),
        };
        let verdict = self.service.judge.lock().verdict(&own, others);
        *self.service.verdict.lock() = verdict;
    }

    fn count_clients_without_reply(&self, lacks_worker: bool) {
        let (timeout, cause) =
            if lacks_worker { (NO_WORKER_REPLY_TIMEOUT, cause::NO_WORKER) } else { (REPLY_TIMEOUT, cause::NO_REPLY) };
        let count = self.sessions.transports.take_unsettled_arrivals(timeout);
        // A drain or a lost quorum cuts clients on any node.
        if count > 0 && self.health.not_ready_causes().is_empty() {
            self.sessions.metrics.outcomes.count_unserved_clients(cause, count as u64);
        }
    }

    /// Retries a hook that the old nodes do not use, so that the node stays withdrawn until it responds. Returns once it has.
    pub(crate) async fn retry_new_hook(&self) {
        let AuthMode::Hook(hook) = &self.chat.auth.mode else { return };
        while !hook.failures.has_responded() {
            tokio::time::sleep(NEW_HOOK_RETRY_INTERVAL).await;
            if self.has_new_hook() {
                hook.retry_failed_request(self.chat.cluster_time()).await;
            }
        }
    }

    fn has_new_hook(&self) -> bool {
        let own = self.service_status();
        let others = self.service.others.lock();
        let old = self.service.judge.lock().old_nodes(&own, &others);
        let differs =
            |old: &OtherNode| self.restrictions().is_stricter_than(&old.restrictions, ClientCause::Hook.as_str());
        old.into_iter().any(|old| differs(old) == Some(true))
    }

    pub(crate) fn service_problems(&self) -> Vec<ServiceProblem> {
        let backend = self.chat.hooks.as_ref().and_then(|hooks| hooks.failures.last_failure());
        let others = [
            (problem_kind::BACKEND, backend.filter(|failure| failure.is_repeated()).map(|failure| failure.why)),
            (problem_kind::WEBHOOK, self.webhook.failure_warning()),
            (problem_kind::FULL, self.capacity.recent_full_reason(FULL_MEMORY)),
        ];
        let others = others.into_iter().filter_map(|(kind, why)| Some(ServiceProblem::new(kind, why?)));
        let certificates = self.certificates.iter().filter_map(certificate_problem);
        self.authentication_problem()
            .into_iter()
            .chain(certificates)
            .chain(others)
            .chain(self.service.verdict())
            .collect()
    }

    pub(crate) fn authentication_problem(&self) -> Option<ServiceProblem> {
        match &self.chat.auth.mode {
            AuthMode::Open => None,
            AuthMode::Tokens(tokens) => tokens.missing_keys().map(|missing| ServiceProblem {
                admits_nobody: missing.are_all && !self.config.jwt.guests,
                ..ServiceProblem::new(problem_kind::KEYS, missing.why)
            }),
            AuthMode::Hook(hook) => {
                let failure = hook.failures.last_failure().filter(|failure| failure.is_repeated())?;
                let certainty = match () {
                    () if failure.is_connect => Certainty::Certain,
                    () if hook.failures.has_responded() => Certainty::Uncertain,
                    () => Certainty::IfRulesDiffer,
                };
                Some(ServiceProblem {
                    admits_nobody: failure.age < HOOK_RETRY_DELAY,
                    certainty,
                    ..ServiceProblem::new(problem_kind::HOOK, failure.why)
                })
            }
        }
    }
}

fn certificate_problem(certificate: &PortCertificateExpiry) -> Option<ServiceProblem> {
    let why = certificate.warning().filter(|_| certificate.expiry.has_expired())?;
    let problem = ServiceProblem::new(&format!("{}_certificate", certificate.port), why);
    Some(ServiceProblem { admits_nobody: problem.kind == problem_kind::CLIENT_CERTIFICATE, ..problem })
}

/// The version and the size of the running program. The size tells builds of an application apart, which have moim's version.
pub(super) fn program_fingerprint() -> &'static str {
    static FINGERPRINT: OnceLock<String> = OnceLock::new();
    FINGERPRINT.get_or_init(|| {
        let file = std::fs::metadata("/proc/self/exe").or_else(|_| std::env::current_exe()?.metadata());
        format!("{}/{}", crate::VERSION, file.map_or(0, |file| file.len()))
    })
}
