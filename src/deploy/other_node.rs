//! A peer's last report, as input for the deploy verdict and the withdrawal decision.

use std::collections::BTreeSet;

use moim_raft::{NodeId, command::User};
use serde::{Deserialize, Serialize};

use super::evidence::Fingerprint;
use crate::{
    limits::usual_handshake::UsualHandshake, observe::service::ServiceStatus, tls::acceptance::CertificateSummary,
};

/// A node's last report stays valid for this many consecutive unanswered requests.
const MISSED_REPORTS_MAX: u32 = 3;

#[derive(Clone, Debug, Default)]
pub struct OtherNode {
    pub id: NodeId,
    pub missed_reports: u32,
    /// Also true if the node has withdrawn or is full.
    pub is_ready: bool,
    /// True if its process started before this one.
    pub is_older: bool,
    pub sockets: usize,
    pub has_worker: bool,
    /// `None` if the node's version does not report it.
    pub service: Option<ServiceStatus>,
    /// `None` if the node's version does not report it.
    pub baseline: Option<Baseline>,
    /// True if it is known to have different rules, even though its version may fingerprint them differently.
    pub has_other_settings: bool,
}

/// The facts that a changed node compares itself with.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// Known users that the node has recently refused to admit.
    pub refused_users: BTreeSet<User>,
    /// Users whose last message the node has recently refused.
    pub refused_writers: BTreeSet<User>,
    /// The issuers and audiences whose tokens it refuses.
    pub refused_token_kinds: BTreeSet<Fingerprint>,
    pub admitted_credentials: Vec<Fingerprint>,
    pub handshake: Option<UsualHandshake>,
    /// The certificate of its client port.
    pub certificate: Option<CertificateSummary>,
    /// True if another node has had a certificate for the same host name. Otherwise each node may have its own.
    pub shares_name: bool,
}

impl OtherNode {
    /// Counts a missed report. Returns `None` once the last one is too old.
    pub fn after_missed_report(&self) -> Option<Self> {
        let stale = Self { missed_reports: self.missed_reports + 1, ..self.clone() };
        (self.missed_reports < MISSED_REPORTS_MAX).then_some(stale)
    }

    /// True if the node has a problem that should send new clients elsewhere.
    pub fn is_faulty(&self) -> bool {
        self.service.as_ref().is_some_and(|service| !service.can_admit())
    }

    pub fn has_problem(&self, kind: &str) -> bool {
        self.service.as_ref().is_some_and(|service| service.problems.iter().any(|problem| problem.kind == kind))
    }

    /// True if this peer may admit a client that the node with the status `own` refuses.
    pub fn may_decide_otherwise(&self, own: &ServiceStatus) -> bool {
        self.service.as_ref().is_none_or(|service| !service.is_same_deploy(own))
    }

    /// True if this peer started first and runs other rules or another binary, as an old node does during a deploy.
    pub fn is_older_and_differs_from(&self, own: &ServiceStatus) -> bool {
        self.is_older && self.may_decide_otherwise(own)
    }
}
