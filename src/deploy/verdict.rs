//! A node's verdict on itself: does it fail users that the old nodes serve? Both readiness and the deploy gate use it.
//!
//! A node's *rules* are the keys and settings that admit clients. An *old node* runs the rules or binary that this one
//! replaces, which makes this one a *changed node*. A *senior node* is any node that started before this one, even with
//! the same rules and binary. Each node reports whom it has refused in its *baseline*, which early versions lack.
//!
//! The verdict never asks why a client was refused, or which setting changed. The client runs the experiment instead: a
//! changed node disconnects a known user that it refuses, so the user retries on an old node. If that node also refuses
//! the user, the refusal is *acquitted*. Unknown clients are never evidence, however many there are.
//!
//! Invariants:
//! - Evidence does not expire, because a withdrawn node gets no new clients that could renew it. The exception is a
//!   CONNECT without a reply, which a transient fault can cause.
//! - Silence acquits nobody, because a balancer may never send the user to an old node.
//!
//! The scripts in `tests/scripts/verdict` are the specification.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt};

use moim_raft::command::User;
use serde::{Deserialize, Serialize};

use super::{
    evidence::{ConnectCause, Evidence, MessageCause, RefusedUsers},
    other_node::OtherNode,
};
use crate::{
    limits::{
        outcomes::{CauseClass, ClientCause, Outcomes, cause},
        usual_handshake::{HandshakeProperty, HandshakeWatch, UsualHandshake},
    },
    observe::service::{ServiceStatus, problem_kind},
    tls::acceptance::{CertificateFlaw, CertificateSummary},
};

/// A verdict needs this many known users, because a single one may be an outdated bot.
const KNOWN_USERS_MIN: usize = 2;
/// A verdict needs this many refused writers or handshakes.
const REFUSALS_MIN: usize = 3;

#[derive(Clone, Debug, PartialEq)]
pub enum DeployVerdict {
    RefusesUsers(RefusedUsers<ConnectCause>),
    /// The node refuses every handshake with a property that most of the old nodes' clients have.
    RefusesHandshakes(HandshakeProperty),
    /// The node has admitted no user, and has refused clients that it could not identify.
    AdmitsNobody {
        refused: u64,
        cause: String,
    },
    RefusesMessages(RefusedUsers<MessageCause>),
    LacksWorker,
    HasWorseCertificate(CertificateFlaw),
    Inherited(InheritedVerdict),
}

/// A verdict carried across an upgrade in place that changed nothing. The new process could not reach it again, because
/// the refused clients have left.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedVerdict {
    rules: String,
    program: String,
    why: String,
    until: Proof,
}

/// The event that clears an inherited verdict.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Proof {
    Admission,
    Message,
    Worker,
}

pub struct OwnNode<'a> {
    pub service: &'a ServiceStatus,
    pub evidence: &'a mut Evidence,
    /// Client outcomes since the node started.
    pub clients: Outcomes,
    /// Properties of most of the old nodes' handshakes that this node has never admitted, with their refusal counts.
    pub refused_handshakes: Vec<(HandshakeProperty, u64)>,
    pub certificate: Option<&'a CertificateSummary>,
    /// True if the node has worker namespaces but no ready worker.
    pub lacks_worker: bool,
    /// True if `backend.url` has given this process a valid response.
    pub has_reached_backend: bool,
    pub is_only_member: bool,
}

#[derive(Default)]
pub struct Judge {
    /// The rules and binaries of the old nodes. They identify an old node even after it restarts unchanged. `None`
    /// stands for a version that reports neither.
    old_deploys: BTreeSet<Option<DeployId>>,
    /// This node's rules when the evidence began. Reloading keys changes them.
    evidence_rules: Option<String>,
    /// The number of sessions refused by old nodes without a baseline. Each acquits one refusal, whoever the user.
    unnamed_acquittals: usize,
    /// Set once most clients wait for a worker. It stays set until a worker is ready, even if no more clients come.
    waits_for_worker: bool,
    pub inherited: Option<InheritedVerdict>,
}

impl Judge {
    /// Starts or ends the comparison with the old nodes. `others` are the members that responded.
    pub fn observe(
        &mut self,
        own: &ServiceStatus,
        others: &[OtherNode],
        all_responded: bool,
        evidence: &mut Evidence,
        handshakes: &HandshakeWatch,
    ) {
        let is_deploy_complete = all_responded && !others.iter().any(|other| other.may_decide_otherwise(own));
        if is_deploy_complete {
            self.old_deploys.clear();
            self.unnamed_acquittals = 0;
            self.inherited.take_if(|inherited| inherited.until == Proof::Admission);
            evidence.connects.restart();
            handshakes.end();
        }

        let baselines = others.iter().filter_map(|other| other.baseline.as_ref());
        evidence.admitted_elsewhere = baselines.flat_map(|other| &other.admitted_credentials).copied().collect();
        let old = others.iter().filter(|other| other.is_older_and_differs_from(own));
        self.old_deploys.extend(old.map(deploy_of));
        if let Some(usual) = self.usual_handshake(own, others) {
            handshakes.begin(usual);
        }
    }

    fn healthy_old_nodes<'a>(&self, own: &ServiceStatus, others: &'a [OtherNode]) -> Vec<&'a OtherNode> {
        let is_old =
            |other: &&OtherNode| other.may_decide_otherwise(own) && self.old_deploys.contains(&deploy_of(other));
        others.iter().filter(is_old).filter(|old| !old.is_faulty()).collect()
    }

    /// The usual handshake of the busiest old node, unless all old nodes together have only one client.
    fn usual_handshake<'a>(&self, own: &ServiceStatus, others: &'a [OtherNode]) -> Option<&'a UsualHandshake> {
        let old = self.healthy_old_nodes(own, others);
        let busiest = old.iter().max_by_key(|old| old.sockets)?;
        let handshake = busiest.baseline.as_ref()?.handshake.as_ref()?;
        let sockets: usize = old.iter().map(|node| node.sockets).sum();
        (sockets >= KNOWN_USERS_MIN).then_some(handshake)
    }

    /// Updates the evidence, and returns the first verdict that it supports.
    pub fn verdict(&mut self, own: &mut OwnNode, others: &[OtherNode]) -> Option<DeployVerdict> {
        self.restart_evidence_if_rules_changed(own);
        self.drop_inherited_verdict_if_cleared(own);

        // A new process keeps its inherited verdict until it hears from a peer, or the CLI would take it for healthy.
        let awaits_peers = others.is_empty() && !own.is_only_member;
        if awaits_peers && let Some(InheritedVerdict { until, .. }) = self.inherited {
            return self.inherited_verdict(own, until);
        }

        let old = self.healthy_old_nodes(own.service, others);
        // Run every check, because they update the evidence and this judge's state.
        let verdicts = [
            judge_certificate(own, others),
            self.judge_workers(own, &old, others),
            self.judge_connects(own, &old),
            self.judge_messages(own, others),
        ];
        verdicts.into_iter().flatten().next()
    }

    fn restart_evidence_if_rules_changed(&mut self, own: &mut OwnNode) {
        let rules = &own.service.rules;
        let former_rules = self.evidence_rules.replace(rules.clone());
        if former_rules.is_some_and(|former| former != *rules) {
            own.evidence.connects.restart();
            own.evidence.messages.restart();
        }
    }

    fn drop_inherited_verdict_if_cleared(&mut self, own: &OwnNode) {
        self.inherited.take_if(|inherited| match inherited.until {
            Proof::Admission => own.evidence.connects.has_served_anybody(),
            Proof::Message => own.evidence.messages.has_served_anybody(),
            Proof::Worker => !own.lacks_worker,
        });
    }

    fn acquit_connects_refused_by_old_nodes(&mut self, own: &mut OwnNode, old: &[&OtherNode]) {
        let baselines = || old.iter().filter_map(|node| node.baseline.as_ref());
        own.evidence.connects.acquit(|user, ConnectCause { token_kind, .. }| {
            baselines().any(|baseline| {
                baseline.refused_users.contains(user)
                    || token_kind.is_some_and(|kind| baseline.refused_token_kinds.contains(&kind))
            })
        });

        let without_baseline =
            old.iter().filter(|node| node.baseline.is_none()).filter_map(|node| node.service.as_ref());
        let refused_sessions: u64 = without_baseline.map(|service| service.recent.sessions.refused_count()).sum();
        // Keep the highest count, because the reports cover only the last minute and an acquittal must not expire.
        self.unnamed_acquittals = self.unnamed_acquittals.max(refused_sessions as usize);
    }

    fn judge_connects(&mut self, own: &mut OwnNode, old: &[&OtherNode]) -> Option<DeployVerdict> {
        if old.is_empty() {
            return None;
        }
        self.acquit_connects_refused_by_old_nodes(own, old);

        if let Some(users) = own.evidence.connects.refused_majority(KNOWN_USERS_MIN, self.unnamed_acquittals) {
            return Some(DeployVerdict::RefusesUsers(users));
        }
        if let Some((property, _)) = own.refused_handshakes.iter().find(|(_, count)| *count >= REFUSALS_MIN as u64) {
            return Some(DeployVerdict::RefusesHandshakes(property.clone()));
        }
        if own.evidence.connects.has_served_anybody() {
            return None;
        }
        judge_node_without_users(own, old).or_else(|| self.inherited_verdict(own, Proof::Admission))
    }

    /// Judges even an unchanged node, against its seniors, because the rules omit the backend's credentials.
    fn judge_messages(&self, own: &mut OwnNode, others: &[OtherNode]) -> Option<DeployVerdict> {
        let seniors: Vec<_> = others.iter().filter(|other| other.is_older).collect();
        let baselines = || seniors.iter().filter_map(|node| node.baseline.as_ref());
        let has_failing_backend = |other: &&OtherNode| other.has_problem(problem_kind::BACKEND);
        // If the backend has worked here before, or fails a senior too, then this node's settings are not at fault.
        let is_backend_outage = own.has_reached_backend || seniors.iter().any(has_failing_backend);
        own.evidence.messages.acquit(|user, cause| match cause {
            MessageCause::BackendFailure => is_backend_outage,
            MessageCause::Refused(_) => baselines().any(|baseline| baseline.refused_writers.contains(user)),
        });

        let accepts_messages =
            |other: &&OtherNode| !has_failing_backend(other) && !other.has_problem(problem_kind::REFUSALS);
        if !own.is_only_member && !seniors.iter().any(accepts_messages) {
            return None;
        }
        let unnamed_acquittals = 0;
        let refused = own.evidence.messages.refused_majority(REFUSALS_MIN, unnamed_acquittals);
        refused.map(DeployVerdict::RefusesMessages).or_else(|| self.inherited_verdict(own, Proof::Message))
    }

    /// Also judges an unchanged node, because the settings that workers use to reach a node differ on each one.
    fn judge_workers(&mut self, own: &OwnNode, old: &[&OtherNode], others: &[OtherNode]) -> Option<DeployVerdict> {
        let recent = &own.service.recent.clients;
        let waiting_clients = recent.refused_for(cause::NO_WORKER);
        let most_clients_wait = waiting_clients >= REFUSALS_MIN as u64 && waiting_clients > recent.accepted;
        let is_inherited = self.inherited_verdict(own, Proof::Worker).is_some();
        self.waits_for_worker = own.lacks_worker && (self.waits_for_worker || most_clients_wait || is_inherited);
        let is_served_elsewhere = !old.is_empty() || others.iter().any(|other| other.has_worker);
        (self.waits_for_worker && is_served_elsewhere).then_some(DeployVerdict::LacksWorker)
    }

    /// The inherited verdict, if `until` is the proof that clears it and this node's rules and binary are the same.
    fn inherited_verdict(&self, own: &OwnNode, until: Proof) -> Option<DeployVerdict> {
        let inherited = self.inherited.as_ref()?;
        let is_unchanged = inherited.rules == own.service.rules && inherited.program == own.service.program;
        (is_unchanged && inherited.until == until).then(|| DeployVerdict::Inherited(inherited.clone()))
    }
}

/// Judges a changed node that has admitted no user. Normally, only CONNECTs that got no reply count.
///
/// An old node without a baseline cannot report which clients are its users. If its settings differ from this node's,
/// all refusals that settings can cause count too.
fn judge_node_without_users(own: &OwnNode, old: &[&OtherNode]) -> Option<DeployVerdict> {
    let counts_refusals = old.iter().any(|node| node.baseline.is_none() && node.has_other_settings);
    let may_be_caused_by_settings = |label: &str| match ClientCause::from_label(label) {
        Some(cause) => !matches!(cause.class(), CauseClass::Unrelated | CauseClass::NoResponse),
        None => label == cause::PATH,
    };
    let refusals_since_start =
        own.clients.refused.iter().filter(|(label, _)| counts_refusals && may_be_caused_by_settings(label));
    let recently_unanswered = own.service.recent.clients.refused.get_key_value(cause::NO_REPLY);
    let (top_cause, &refused) = refusals_since_start.chain(recently_unanswered).max_by_key(|(_, count)| **count)?;
    (refused >= REFUSALS_MIN as u64).then(|| DeployVerdict::AdmitsNobody { refused, cause: top_cause.clone() })
}

/// Compares the certificates directly, because a client that rejects one sends nothing that could be counted.
fn judge_certificate(own: &OwnNode, others: &[OtherNode]) -> Option<DeployVerdict> {
    let certificate = own.certificate?;
    let healthy_seniors = others.iter().filter(|other| other.is_older && !other.is_faulty());
    let mut verdict = None;
    for baseline in healthy_seniors.filter_map(|other| other.baseline.as_ref()) {
        let Some(senior_certificate) = &baseline.certificate else { continue };
        // If even one senior's certificate is no better, the change is intended, so return without a verdict.
        let flaw = certificate.flaw_compared_to(senior_certificate, baseline.shares_name)?;
        verdict = Some(DeployVerdict::HasWorseCertificate(flaw));
    }
    verdict
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DeployId {
    rules: String,
    program: String,
}

fn deploy_of(node: &OtherNode) -> Option<DeployId> {
    node.service.as_ref().map(|service| DeployId { rules: service.rules.clone(), program: service.program.clone() })
}

impl DeployVerdict {
    pub fn refused_users(&self) -> &[User] {
        match self {
            Self::RefusesUsers(users) => &users.refused,
            Self::RefusesMessages(users) => &users.refused,
            _ => &[],
        }
    }

    /// The verdict that the next process inherits from a node with the status `own`. `None` if that process can reach
    /// the verdict again without any client.
    pub fn for_successor(&self, own: &ServiceStatus) -> Option<InheritedVerdict> {
        let until = match self {
            Self::RefusesUsers(_) | Self::RefusesHandshakes(_) | Self::AdmitsNobody { .. } => Proof::Admission,
            Self::RefusesMessages(_) => Proof::Message,
            Self::LacksWorker => Proof::Worker,
            Self::HasWorseCertificate(_) => return None,
            Self::Inherited(inherited) => return Some(inherited.clone()),
        };
        Some(InheritedVerdict { rules: own.rules.clone(), program: own.program.clone(), why: self.to_string(), until })
    }
}

impl fmt::Display for DeployVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RefusesUsers(users) => {
                write!(f, "{users} known users were refused (cause: {})", users.cause.cause.as_str())
            }
            Self::RefusesHandshakes(property) => {
                write!(
                    f,
                    "most clients connect {property}, and all of those were refused (cause: {})",
                    property.cause()
                )
            }
            Self::AdmitsNobody { refused, cause } => {
                write!(f, "no user was admitted, and {refused} clients were refused (cause: {cause})")
            }
            Self::RefusesMessages(users) => {
                write!(f, "{users} users who wrote had every message refused (cause: {})", users.cause.as_str())
            }
            Self::LacksWorker => {
                write!(f, "clients wait for a worker, and none is ready (cause: {})", cause::NO_WORKER)
            }
            Self::HasWorseCertificate(flaw) => write!(f, "clients would reject the certificate in tls.cert: {flaw}"),
            Self::Inherited(inherited) => write!(f, "{}, before a reload that changed nothing", inherited.why),
        }
    }
}
