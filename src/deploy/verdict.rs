//! A node's verdict on itself: does it fail users that the old nodes serve? Both readiness and the deploy gate use it.
//!
//! A node's *rules* are the keys, credentials and settings that decide whom it serves. An *old node* runs the rules or
//! binary that this one replaces, which makes this one a *changed node*. Only a changed node is judged by its users.
//! Each node reports whom it has refused in its *baseline*, which early versions lack.
//!
//! The verdict never asks why a client was refused, or which setting changed. The client runs the experiment instead: a
//! changed node disconnects a known user that it refuses, so the user retries on an old node. If that node also refuses
//! the user, the refusal is *acquitted*. Unknown clients are never evidence, however many there are.
//!
//! Invariants:
//! - Evidence does not expire, because a withdrawn node gets no new clients that could renew it. The exception is a
//!   CONNECT without a reply, which a transient fault can cause.
//! - Silence acquits nobody, because a balancer may never send the user to an old node.
//! - A verdict outlasts the old nodes, unless they return with this node's rules and binary.
//!
//! The scripts in `tests/scripts/verdict` are the specification.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt};

use moim_raft::{NodeId, command::User};
use serde::{Deserialize, Serialize};

use super::{
    evidence::{ConnectCause, Evidence, MessageCause, RefusedUsers},
    other_node::{DeployId, OtherNode},
};
use crate::{
    limits::{
        outcomes::cause,
        usual_handshake::{HandshakeProperty, HandshakeWatch, UsualHandshake},
    },
    observe::service::{Certainty, ServiceProblem, ServiceStatus, problem_kind},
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
    /// The node has admitted no user, and has left this many CONNECTs without a reply.
    AdmitsNobody(u64),
    RefusesMessages(RefusedUsers<MessageCause>),
    LacksWorker,
    HasWorseCertificate(CertificateFlaw),
    Inherited(InheritedVerdict),
}

/// A verdict carried across an upgrade in place that changed nothing. The new process could not reach it again, because
/// the refused clients have left.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedVerdict {
    #[serde(flatten)]
    deploy: DeployId,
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
    /// Properties of most of the old nodes' handshakes that this node has never admitted, with their refusal counts.
    pub refused_handshakes: Vec<(HandshakeProperty, u64)>,
    pub certificate: Option<&'a CertificateSummary>,
    /// True if the node has worker namespaces but no ready worker.
    pub lacks_worker: bool,
    /// True if `backend.url` has given this process a valid response.
    pub has_reached_backend: bool,
}

#[derive(Default)]
pub struct Judge {
    /// The old nodes of this deploy. One that restarts unchanged is still an old node.
    old_nodes: BTreeSet<NodeId>,
    /// This node's rules when the evidence began. Reloading keys changes them.
    evidence_rules: Option<String>,
    /// Set once most clients wait for a worker. It stays set until a worker is ready, even if no more clients come.
    waits_for_worker: bool,
    pub inherited: Option<InheritedVerdict>,
}

impl Judge {
    /// Starts or ends the comparison with the old nodes. `others` are the members that responded. The cluster
    /// `is_uniform` if all of them did, and run this node's rules and binary.
    pub fn observe(
        &mut self,
        own: &ServiceStatus,
        others: &[OtherNode],
        is_uniform: bool,
        evidence: &mut Evidence,
        handshakes: &HandshakeWatch,
    ) {
        let has_verdict = own.fails_deploy_check();
        let has_old_node_returned = others.iter().any(|other| self.old_nodes.contains(&other.id));
        if is_uniform && (has_old_node_returned || !has_verdict) {
            self.old_nodes.clear();
            self.inherited.take_if(|_| has_old_node_returned);
            evidence.restart();
            handshakes.end();
        }

        let baselines = others.iter().filter_map(|other| other.baseline.as_ref());
        evidence.admitted_elsewhere = baselines.flat_map(|other| &other.admitted_credentials).copied().collect();
        let old = others.iter().filter(|other| other.is_older && other.may_decide_otherwise(own));
        self.old_nodes.extend(old.map(|node| node.id));
        if let Some(usual) = self.usual_handshake(own, others) {
            handshakes.begin(usual);
        }
    }

    /// An old node that has restarted counts as healthy. It judges this node too, and both verdicts would oscillate.
    fn healthy_old_nodes<'a>(&self, own: &ServiceStatus, others: &'a [OtherNode]) -> Vec<&'a OtherNode> {
        others.iter().filter(|other| self.is_old(own, other) && !(other.is_older && other.is_faulty())).collect()
    }

    pub fn is_old(&self, own: &ServiceStatus, other: &OtherNode) -> bool {
        other.may_decide_otherwise(own) && self.old_nodes.contains(&other.id)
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
        let rules = &own.service.rules;
        if self.evidence_rules.replace(rules.clone()).is_some_and(|former| former != *rules) {
            own.evidence.restart();
        }
        self.inherited.take_if(|inherited| inherited.is_cleared(own));

        let old = self.healthy_old_nodes(own.service, others);
        let are_old_nodes_gone =
            !self.old_nodes.is_empty() && !others.iter().any(|other| self.is_old(own.service, other));
        // Run every check, because they update the evidence and this judge's state.
        let mut verdicts = vec![judge_certificate(own, others), self.judge_workers(own, &old, others)];
        if !old.is_empty() || are_old_nodes_gone {
            verdicts.extend([judge_connects(own, &old), judge_messages(own, &old)]);
        }
        verdicts.into_iter().flatten().next().or_else(|| self.inherited.clone().map(DeployVerdict::Inherited))
    }

    /// Applies to an unchanged node too, because a missing worker is a fact and ends when one is ready.
    fn judge_workers(&mut self, own: &OwnNode, old: &[&OtherNode], others: &[OtherNode]) -> Option<DeployVerdict> {
        let recent = &own.service.recent.clients;
        let waiting_clients = recent.refused_for(cause::NO_WORKER);
        let most_clients_wait = waiting_clients >= REFUSALS_MIN as u64 && waiting_clients > recent.accepted;
        // The inherited verdict stands until a peer has reported, or the CLI would take the new process for healthy.
        let inherited = self.inherited.take_if(|inherited| inherited.until == Proof::Worker && !others.is_empty());
        self.waits_for_worker = own.lacks_worker && (self.waits_for_worker || most_clients_wait || inherited.is_some());
        let is_served_elsewhere = !old.is_empty() || others.iter().any(|other| other.has_worker);
        (self.waits_for_worker && is_served_elsewhere).then_some(DeployVerdict::LacksWorker)
    }
}

fn judge_connects(own: &mut OwnNode, old: &[&OtherNode]) -> Option<DeployVerdict> {
    own.evidence.connects.acquit(|user, cause| old.iter().any(|node| node.may_have_refused(user, cause.token_kind)));
    if let Some(users) = own.evidence.connects.refused_majority(KNOWN_USERS_MIN) {
        return Some(DeployVerdict::RefusesUsers(users));
    }
    if let Some((property, _)) = own.refused_handshakes.iter().find(|(_, count)| *count >= REFUSALS_MIN as u64) {
        return Some(DeployVerdict::RefusesHandshakes(property.clone()));
    }
    let unanswered = own.service.recent.clients.refused_for(cause::NO_REPLY);
    let admits_nobody = !own.evidence.connects.has_served_anybody() && unanswered >= REFUSALS_MIN as u64;
    admits_nobody.then_some(DeployVerdict::AdmitsNobody(unanswered))
}

fn judge_messages(own: &mut OwnNode, old: &[&OtherNode]) -> Option<DeployVerdict> {
    let baselines = || old.iter().filter_map(|node| node.baseline.as_ref());
    // If the backend has worked here before, or fails an old node too, then this node's settings are not at fault.
    let is_backend_outage = own.has_reached_backend || old.iter().any(|node| node.has_problem(problem_kind::BACKEND));
    own.evidence.messages.acquit(|user, cause| match cause {
        MessageCause::BackendFailure => is_backend_outage,
        MessageCause::Refused(_) => baselines().any(|baseline| baseline.refused_writers.contains(user)),
    });
    own.evidence.messages.refused_majority(REFUSALS_MIN).map(DeployVerdict::RefusesMessages)
}

/// Compares the certificates directly, because a client that rejects one sends nothing that could be counted.
fn judge_certificate(own: &OwnNode, others: &[OtherNode]) -> Option<DeployVerdict> {
    let certificate = own.certificate?;
    let healthy_older_nodes = others.iter().filter(|other| other.is_older && !other.is_faulty());
    let mut verdict = None;
    for baseline in healthy_older_nodes.filter_map(|other| other.baseline.as_ref()) {
        let Some(older_certificate) = &baseline.certificate else { continue };
        // If even one older node's certificate is no better, the change is intended, so there is no verdict.
        let flaw = certificate.flaw_compared_to(older_certificate, baseline.shares_name)?;
        verdict = Some(DeployVerdict::HasWorseCertificate(flaw));
    }
    verdict
}

impl InheritedVerdict {
    fn is_cleared(&self, own: &OwnNode) -> bool {
        let is_proven = match self.until {
            Proof::Admission => own.evidence.connects.has_served_anybody(),
            Proof::Message => own.evidence.messages.has_served_anybody(),
            Proof::Worker => !own.lacks_worker,
        };
        is_proven || self.deploy != DeployId::of(own.service)
    }
}

impl DeployVerdict {
    /// The verdict as a problem of a node that serves the built-in chat if `has_chat`.
    pub fn to_problem(&self, has_chat: bool) -> ServiceProblem {
        let certainty = match self {
            Self::LacksWorker if !has_chat => Certainty::Certain,
            Self::LacksWorker | Self::HasWorseCertificate(_) => Certainty::Likely,
            _ => Certainty::IfChanged,
        };
        let problem = ServiceProblem::new(problem_kind::REFUSALS, self.to_string());
        ServiceProblem { admits_nobody: true, certainty, ..problem }
    }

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
            Self::RefusesUsers(_) | Self::RefusesHandshakes(_) | Self::AdmitsNobody(_) => Proof::Admission,
            Self::RefusesMessages(_) => Proof::Message,
            Self::LacksWorker => Proof::Worker,
            Self::HasWorseCertificate(_) => return None,
            Self::Inherited(inherited) => return Some(inherited.clone()),
        };
        Some(InheritedVerdict { deploy: DeployId::of(own), why: self.to_string(), until })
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
            Self::AdmitsNobody(refused) => {
                write!(f, "no user was admitted, and {refused} clients were refused (cause: {})", cause::NO_REPLY)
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
