//! A peer's last report, as input for the deploy verdict and the withdrawal decision.

use std::collections::BTreeSet;

use moim_raft::{NodeId, command::User};
use serde::{Deserialize, Serialize};

use super::{evidence::Fingerprint, withdrawal::WithdrawalReport};
use crate::{
    limits::usual_handshake::UsualHandshake, observe::service::ServiceStatus, tls::acceptance::CertificateSummary,
};

#[derive(Clone, Debug, Default)]
pub struct OtherNode {
    pub id: NodeId,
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
    pub withdrawal: WithdrawalReport,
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

/// The rules and binary that a node runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeployId {
    rules: String,
    program: String,
}

impl DeployId {
    pub fn of(service: &ServiceStatus) -> Self {
        Self { rules: service.rules.clone(), program: service.program.clone() }
    }
}

impl OtherNode {
    /// True if the node has refused this user or kind of token. Without a baseline, any refused session may be theirs.
    pub fn may_have_refused(&self, user: &User, token_kind: Option<Fingerprint>) -> bool {
        let Some(Baseline { refused_users, refused_token_kinds, .. }) = &self.baseline else {
            return self.service.as_ref().is_some_and(|service| service.recent.sessions.refused_count() > 0);
        };
        refused_users.contains(user) || token_kind.is_some_and(|kind| refused_token_kinds.contains(&kind))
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
}
