//! Another node, as it has last described itself.

use std::collections::BTreeSet;

use moim_raft::{NodeId, command::User};
use serde::{Deserialize, Serialize};

use super::evidence::Fingerprint;
use crate::{
    limits::usual_handshake::UsualHandshake, observe::service::ServiceStatus, tls::acceptance::CertificateSummary,
};

/// Number of consecutive requests without a response for which the last report of a node still holds.
const MISSED_REPORTS_MAX: u32 = 3;

#[derive(Clone, Debug, Default)]
pub struct OtherNode {
    pub id: NodeId,
    pub missed_reports: u32,
    /// True also if it has withdrawn, or is full.
    pub is_ready: bool,
    /// True if its process began before this one.
    pub is_older: bool,
    pub sockets: usize,
    pub has_worker: bool,
    /// `None` if its version reports nothing.
    pub service: Option<ServiceStatus>,
    /// `None` if its version reports none.
    pub baseline: Option<Baseline>,
    /// True if it is known to have other rules, although its version may compute their fingerprint differently.
    pub has_other_settings: bool,
}

/// The facts with which a changed node compares itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The known users whom the node has recently refused to admit.
    pub refused_users: BTreeSet<User>,
    /// The users whose last message it has recently refused.
    pub refused_writers: BTreeSet<User>,
    /// The issuers and audiences whose tokens it refuses.
    pub refused_token_kinds: BTreeSet<Fingerprint>,
    pub admitted_credentials: Vec<Fingerprint>,
    pub handshake: Option<UsualHandshake>,
    /// The certificate of its client port.
    pub certificate: Option<CertificateSummary>,
    /// True if another node has had a certificate for the same name. Otherwise each node may have a name of its own.
    pub shares_name: bool,
}

impl OtherNode {
    /// `None` if the report is too old by now.
    pub fn after_missed_report(&self) -> Option<Self> {
        let stale = Self { missed_reports: self.missed_reports + 1, ..self.clone() };
        (self.missed_reports < MISSED_REPORTS_MAX).then_some(stale)
    }

    /// True if the node has a problem for which new clients should go elsewhere.
    pub fn is_faulty(&self) -> bool {
        self.service.as_ref().is_some_and(|service| !service.can_admit())
    }

    pub fn has_problem(&self, kind: &str) -> bool {
        self.service.as_ref().is_some_and(|service| service.problems.iter().any(|problem| problem.kind == kind))
    }

    /// True if this node may admit a client that `own` refuses.
    pub fn may_decide_otherwise(&self, own: &ServiceStatus) -> bool {
        self.service.as_ref().is_none_or(|service| !service.is_same_deploy(own))
    }
}
