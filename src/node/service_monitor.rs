//! Checks whether this node serves clients as well as the others, above all during a deploy. It builds this node's
//! [`ServiceStatus`], keeps the other nodes' reports, and *withdraws* the node (makes it unready) if it cannot serve
//! clients. The decisions themselves are in [`crate::deploy`].

use std::{
    collections::BTreeSet,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use moim_raft::{NodeId, command::User};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Node;
use crate::{
    auth::AuthMode,
    config::comparison,
    deploy::{
        other_node::{Baseline, OtherNode},
        verdict::{DeployVerdict, InheritedVerdict, Judge, OwnNode},
        withdrawal::{Reports, Withdrawal, WithdrawalReport},
    },
    limits::{
        outcomes::cause,
        usual_handshake::{UsualHandshake, most_common, origin_of, path_of},
    },
    observe::{
        metrics::PortCertificateExpiry,
        service::{Certainty, ServiceProblem, ServiceStatus, WITHDRAWAL_TEXT, problem_kind},
    },
    tls::PortTls,
};

/// How long after the auth hook's last failure the node counts as admitting nobody. This has to expire, because a
/// withdrawn node gets no clients and so would never notice that the hook has recovered.
const HOOK_FAILURE_TTL: Duration = Duration::from_secs(10);

const FULL_REPORT_DURATION: Duration = Duration::from_secs(5);

/// How often a withdrawn node retries a hook that has never worked. Each retry renews the failure before
/// [`HOOK_FAILURE_TTL`] ends, so the node stays withdrawn.
const HOOK_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// A client that has had no CONNECT reply for this long counts as not admitted.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces [`REPLY_TIMEOUT`] while no worker is ready. These clients stop counting once a worker is ready.
const NO_WORKER_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The last report of a live member stays valid for this many consecutive rounds in which one does not respond.
const INCOMPLETE_ROUNDS_MAX: u32 = 3;

const HANDSHAKE_SAMPLE_SIZE: usize = 100;
const LOGGED_USERS_MAX: usize = 10;

#[derive(Default)]
pub struct ServiceMonitor {
    /// The latest reports from the other nodes. Lock this before `judge` and `withdrawal`.
    others: Mutex<Vec<OtherNode>>,
    /// The number of consecutive rounds of reports in which a live member did not respond.
    incomplete_rounds: AtomicU32,
    /// Starts the next round early, because a new verdict needs fresh reports to withdraw the node.
    pub needs_reports: Notify,
    /// True once any other node's certificate has had the same host name as this node's.
    shares_certificate_name: AtomicBool,
    judge: Mutex<Judge>,
    verdict: Mutex<Option<DeployVerdict>>,
    withdrawal: Mutex<Withdrawal>,
    /// The kinds of problems that an operator has overridden for this process.
    overridden_kinds: Mutex<BTreeSet<String>>,
    settings_fingerprint: OnceLock<String>,
}

impl ServiceMonitor {
    pub fn withdrawal_report(&self) -> WithdrawalReport {
        self.withdrawal.lock().report()
    }
}

impl Node {
    /// This node's report, with `withdrawn` left false. Only the caller knows the other reasons for being unready.
    pub(crate) fn service_status(&self) -> ServiceStatus {
        let outcomes = &self.sessions.metrics.outcomes;
        let settings = self.service.settings_fingerprint.get_or_init(|| comparison::rules_fingerprint(&self.config));
        let keys = self.chat.auth.fingerprint();
        ServiceStatus {
            rules: format!("{settings}{keys}{}", self.credentials.fingerprint()),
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

    pub(crate) fn baseline(&self) -> Baseline {
        let handshake = self.usual_handshake();
        let evidence = self.sessions.evidence.lock();
        Baseline {
            refused_users: evidence.connects.recently_refused(),
            refused_writers: evidence.messages.recently_refused(),
            refused_token_kinds: evidence.refused_token_kinds.clone(),
            admitted_credentials: evidence.admitted_credentials.iter().copied().collect(),
            handshake,
            certificate: self.client_tls.as_ref().and_then(PortTls::summary),
            shares_name: self.service.shares_certificate_name.load(Relaxed),
        }
    }

    /// The most common handshake in a sample of this node's clients. `None` without clients.
    fn usual_handshake(&self) -> Option<UsualHandshake> {
        let seats = self.sessions.clients.sample_seats(HANDSHAKE_SAMPLE_SIZE);
        let sockets: Vec<_> = seats.iter().filter_map(|seat| seat.socket()).collect();
        Some(UsualHandshake {
            path: most_common(sockets.iter().map(|socket| path_of(&socket.req_parts().uri)))?,
            origin: most_common(sockets.iter().map(|socket| origin_of(&socket.req_parts().headers)))?,
            namespace: most_common(sockets.iter().map(|socket| socket.ns()))?.to_owned(),
            has_tls: self.client_tls.is_some(),
            has_proxy_header: self.config.proxy_protocol,
        })
    }

    /// Records a round of reports from all other members. `None` stands for a member that did not respond.
    pub(crate) fn update_other_nodes(&self, reports: Vec<(NodeId, Option<OtherNode>)>) {
        let is_live = |id| self.store.read(|state| state.node(id).is_some_and(|node| node.live));
        let is_complete = reports.iter().all(|(id, report)| report.is_some() || !is_live(*id));
        let incomplete_rounds = if is_complete { 0 } else { self.service.incomplete_rounds.load(Relaxed) + 1 };
        self.service.incomplete_rounds.store(incomplete_rounds, Relaxed);

        // One late response from the last old node must not end a withdrawal.
        let previous = self.service.others.lock().clone();
        let previous_report = |id| {
            let is_valid = incomplete_rounds <= INCOMPLETE_ROUNDS_MAX && is_live(id);
            previous.iter().find(|other| is_valid && other.id == id).cloned()
        };
        let member_count = reports.len();
        let others: Vec<_> =
            reports.into_iter().filter_map(|(id, report)| report.or_else(|| previous_report(id))).collect();
        self.record_shared_certificate_name(&others);

        let own = self.service_status();
        let is_uniform = others.len() == member_count && !others.iter().any(|other| other.may_decide_otherwise(&own));
        let handshakes = self.sessions.metrics.outcomes.handshakes();
        self.service.judge.lock().observe(&own, &others, is_uniform, &mut self.sessions.evidence.lock(), handshakes);
        self.service.withdrawal.lock().observe(&others, is_uniform);
        *self.service.others.lock() = others;
        if is_complete {
            self.update_service(Reports::Fresh);
        }
    }

    fn record_shared_certificate_name(&self, others: &[OtherNode]) {
        let Some(own_certificate) = self.client_tls.as_ref().and_then(PortTls::summary) else { return };
        let mut certificates = others.iter().filter_map(|other| other.baseline.as_ref()?.certificate.as_ref());
        let shares_name = certificates.any(|other| other.shares_name_with(&own_certificate));
        self.service.shares_certificate_name.fetch_or(shares_name, Relaxed);
    }

    /// Updates this node's verdict and readiness between two rounds of reports. Call it periodically.
    pub(crate) fn check_service(&self) {
        let is_stale = self.service.incomplete_rounds.load(Relaxed) > INCOMPLETE_ROUNDS_MAX;
        self.update_service(if is_stale { Reports::Stale } else { Reports::Recent });
        self.sessions.refusal_delay.forget_old_refusals();
        self.sessions.refusal_holds.forget_old_refusals();
    }

    /// Also tells `refusal_delay` whether an old node may admit the clients that this node refuses.
    fn update_service(&self, reports: Reports) {
        let others = self.service.others.lock();
        let lacks_worker = self.workers.status().is_some_and(|workers| !workers.has_ready_worker());
        self.count_clients_without_reply(lacks_worker);
        let mut own = self.service_status();
        self.update_verdict(&own, &others, lacks_worker);
        // Collect the problems again, because the new verdict is one of them.
        own.problems = self.service_problems();

        let cause = self.service.withdrawal.lock().decide(self.store.node(), &own, &others, reports);
        self.health.set_withdrawal(cause.map(|cause| describe_withdrawal(&self.config.name, &own, cause)));

        let has_old_node = others.iter().any(|other| self.service.judge.lock().is_old(&own, other));
        self.sessions.refusal_delay.update(has_old_node, self.service.verdict.lock().is_some());
    }

    /// Puts the node back into service despite its current problems, for the life of this process.
    pub(crate) fn override_withdrawal(&self) {
        let own = self.service_status();
        self.service.withdrawal.lock().share_override(&own);
        for problem in own.problems.into_iter().filter(|problem| problem.admits_nobody) {
            tracing::warn!("an operator has put this node into service, although: {}", problem.why);
            self.service.overridden_kinds.lock().insert(problem.kind);
        }
        self.check_service();
    }

    pub(crate) fn verdict(&self) -> Option<ServiceProblem> {
        self.service.verdict.lock().as_ref().map(|verdict| self.verdict_as_problem(verdict))
    }

    fn verdict_as_problem(&self, verdict: &DeployVerdict) -> ServiceProblem {
        verdict.to_problem(!self.config.chat_namespaces().is_empty())
    }

    pub(crate) fn verdict_for_successor(&self) -> Option<InheritedVerdict> {
        let own = self.service_status();
        self.service.verdict.lock().as_ref()?.for_successor(&own)
    }

    pub(crate) fn inherit_verdict(&self, verdict: Option<InheritedVerdict>) {
        self.service.judge.lock().inherited = verdict;
    }

    fn update_verdict(&self, service: &ServiceStatus, others: &[OtherNode], lacks_worker: bool) {
        let outcomes = &self.sessions.metrics.outcomes;
        let certificate = self.client_tls.as_ref().and_then(PortTls::summary);
        let new_verdict = {
            let mut judge = self.service.judge.lock();
            let mut evidence = self.sessions.evidence.lock();
            evidence.connects.forget_old_refusals(Instant::now());
            evidence.messages.forget_old_refusals(Instant::now());
            let mut own = OwnNode {
                service,
                evidence: &mut evidence,
                refused_handshakes: outcomes.handshakes().refusals(),
                certificate: certificate.as_ref(),
                lacks_worker,
                has_reached_backend: self.chat.hooks.as_ref().is_some_and(|hooks| hooks.failures.has_responded()),
            };
            judge.verdict(&mut own, others)
        };

        let new_verdict = new_verdict.filter(|verdict| {
            let is_overridden_here = self.service.overridden_kinds.lock().contains(problem_kind::REFUSALS);
            !is_overridden_here && !self.service.withdrawal.lock().overrides(service, &self.verdict_as_problem(verdict))
        });
        let mut verdict = self.service.verdict.lock();
        let had_verdict = std::mem::replace(&mut *verdict, new_verdict).is_some();
        if !had_verdict && let Some(verdict) = &*verdict {
            self.service.needs_reports.notify_one();
            let users: Vec<_> = verdict.refused_users().iter().take(LOGGED_USERS_MAX).map(User::as_str).collect();
            tracing::warn!(?users, "this node fails its deploy check: {verdict}");
        }
    }

    fn count_clients_without_reply(&self, lacks_worker: bool) {
        let timeout = if lacks_worker { NO_WORKER_REPLY_TIMEOUT } else { REPLY_TIMEOUT };
        let cause = if lacks_worker { cause::NO_WORKER } else { cause::NO_REPLY };
        let count = self.sessions.transports.take_unsettled_arrivals(timeout);
        // During a drain or without a quorum, any node would leave clients unanswered.
        if count > 0 && self.health.not_ready_causes().is_empty() {
            self.sessions.metrics.outcomes.count_unserved_clients(cause, count as u64);
        }
    }

    /// Retries the auth hook while the node is withdrawn, until the hook responds for the first time.
    pub(crate) async fn retry_failed_hook(&self) {
        let AuthMode::Hook(hook) = &self.chat.auth.mode else { return };
        while !hook.failures.has_responded() {
            tokio::time::sleep(HOOK_RETRY_INTERVAL).await;
            if self.health.withdrawal().is_some() {
                hook.retry_failed_request(self.chat.cluster_time()).await;
            }
        }
    }

    pub(crate) fn service_problems(&self) -> Vec<ServiceProblem> {
        let backend_failure = self.chat.hooks.as_ref().and_then(|hooks| hooks.failures.last_failure());
        let warnings = [
            (problem_kind::BACKEND, backend_failure.filter(|failure| failure.is_repeated()).map(|failure| failure.why)),
            (problem_kind::CLIENT_CERTIFICATE, self.client_tls.as_ref().and_then(PortTls::renewal_warning)),
            (problem_kind::WEBHOOK, self.webhook.failure_warning()),
            (problem_kind::FULL, self.capacity.recent_full_reason(FULL_REPORT_DURATION)),
        ];
        let warnings = warnings.into_iter().filter_map(|(kind, why)| Some(ServiceProblem::new(kind, why?)));
        let certificates = self.certificates.iter().filter_map(expired_certificate_problem);
        let mut problems: Vec<_> = self.authentication_problem().into_iter().collect();
        problems.extend(certificates);
        problems.extend(warnings);
        problems.extend(self.verdict());

        let overridden_kinds = self.service.overridden_kinds.lock();
        for problem in &mut problems {
            if overridden_kinds.contains(&problem.kind) {
                problem.admits_nobody = false;
            }
        }
        problems
    }

    /// A saturated auth hook is only a warning. It is no problem of this node, so it must not affect a deploy.
    pub(crate) fn authentication_warning(&self) -> Option<String> {
        let problem = self.authentication_problem().map(|problem| problem.why);
        let AuthMode::Hook(hook) = &self.chat.auth.mode else { return problem };
        problem.or_else(|| hook.endpoint.saturation_warning())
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
                // A client's data cannot cause a failure to connect, but may cause any other failure.
                let certainty = if failure.is_connect {
                    Certainty::Certain
                } else if hook.failures.has_responded() {
                    Certainty::Uncertain
                } else {
                    Certainty::IfChanged
                };
                Some(ServiceProblem {
                    admits_nobody: failure.age < HOOK_FAILURE_TTL,
                    certainty,
                    ..ServiceProblem::new(problem_kind::HOOK, failure.why)
                })
            }
        }
    }
}

fn describe_withdrawal(name: &str, own: &ServiceStatus, cause: &ServiceProblem) -> String {
    let why = &cause.why;
    let has_had_clients = || own.last_admission_ms.is_some() || own.recent.events.refused_count() > 0;
    let reason = if cause.kind != problem_kind::REFUSALS {
        format!("{WITHDRAWAL_TEXT}, while another one can: {why}")
    } else if has_had_clients() {
        format!("this node refuses what the old nodes accept: {why}. Compare their settings")
    } else {
        format!("{WITHDRAWAL_TEXT}: {why}. Compare its settings with those of the other nodes")
    };
    format!("{reason}. To override this, run \"moim undrain {name}\"")
}

fn expired_certificate_problem(certificate: &PortCertificateExpiry) -> Option<ServiceProblem> {
    if !certificate.expiry.has_expired() {
        return None;
    }
    let why = certificate.warning()?;
    let problem = ServiceProblem::new(&format!("{}_certificate", certificate.port), why);
    Some(ServiceProblem { admits_nobody: problem.kind == problem_kind::CLIENT_CERTIFICATE, ..problem })
}

/// The running binary's version and size. The size tells apart builds of an application, which share moim's version.
pub(super) fn program_fingerprint() -> &'static str {
    static FINGERPRINT: OnceLock<String> = OnceLock::new();
    FINGERPRINT.get_or_init(|| {
        let file = std::fs::metadata("/proc/self/exe").or_else(|_| std::env::current_exe()?.metadata());
        format!("{}/{}", crate::VERSION, file.map_or(0, |file| file.len()))
    })
}
