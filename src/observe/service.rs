//! A node's report on how well it serves clients: its problems, and what it has recently accepted and refused.
//!
//! Readiness (`health`) covers the node's store. A node with a healthy store may still refuse every client, because a
//! setting is wrong or a dependency fails. It reports that here, and the `deploy` module acts on the reports.

pub mod new_refusals;

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits::outcomes::NodeOutcomes;

/// Prefix of a withdrawn node's reason. It identifies a withdrawal in reports passed on by an earlier version, which
/// keeps only the reason and calls the node ready.
pub const WITHDRAWAL_TEXT: &str = "this node admits nobody";

/// How long a broken link is tolerated, because a node is ready before all others have probed it.
pub(crate) const LINK_GRACE: Duration = Duration::from_secs(6);

/// A dependency counts as failing if it causes one refusal for this many accepted requests.
const FAILING_SHARE_DIVISOR: u64 = 10;

/// A node's report on how it serves clients. The counts cover the last minute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Service")]
pub struct ServiceStatus {
    /// Fingerprint of the settings, keys and backend credentials that decide which clients and events are accepted.
    pub rules: String,
    /// Fingerprint of the part of the rules that decides whether a token is needed, and which signatures are valid.
    pub credentials: String,
    /// True if another node has broadcast different access settings. `null` until any node has broadcast them. Earlier
    /// versions report their rules only in this way.
    pub differs_from_peers: Option<bool>,
    /// Fingerprint of the binary.
    pub program: String,
    pub problems: Vec<ServiceProblem>,
    /// True if the node is unready only because a problem makes it leave new clients to other nodes.
    pub withdrawn: bool,
    #[serde(flatten)]
    pub recent: NodeOutcomes,
    /// Milliseconds since a client was last admitted. `null` if this process has admitted none.
    pub last_admission_ms: Option<u64>,
    /// True while a balancer polls `/readyz` on the client port.
    pub has_balancer: bool,
    /// True if `/readyz` has ever been requested on this process's client port.
    pub was_probed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, rename = "Problem")]
pub struct ServiceProblem {
    /// `keys`, `client_certificate`, `admin_certificate`, `peer_certificate`, `hook`, `backend`, `webhook`, `full`,
    /// `refusals` or `link`.
    pub kind: String,
    /// A human-readable explanation.
    pub why: String,
    /// True if new clients should go to another node.
    pub admits_nobody: bool,
    /// Only the node itself knows this.
    #[serde(skip)]
    #[schemars(skip)]
    pub(crate) certainty: Certainty,
}

/// The certainty that a problem lies with the node, and keeps every client out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Certainty {
    #[default]
    Certain,
    /// Other nodes do better, but the difference may be intended, or concern only some clients.
    Likely,
    /// The node is at fault only if one with other rules or another binary does better.
    IfChanged,
    /// The dependency is reachable, and has worked before.
    Uncertain,
}

/// Kinds of problems. Reports name them as strings, because another version may have more.
pub mod problem_kind {
    pub const KEYS: &str = "keys";
    pub const CLIENT_CERTIFICATE: &str = "client_certificate";
    pub const ADMIN_CERTIFICATE: &str = "admin_certificate";
    pub const PEER_CERTIFICATE: &str = "peer_certificate";
    pub const HOOK: &str = "hook";
    pub const BACKEND: &str = "backend";
    pub const WEBHOOK: &str = "webhook";
    pub const FULL: &str = "full";
    /// The node's verdict that it refuses what the old nodes accept.
    pub(crate) const REFUSALS: &str = "refusals";
    /// A voter cannot reach another voter that is running.
    pub(crate) const LINK: &str = "link";
    /// The kinds that a node detects without the reports of other nodes.
    pub const ALL: [&str; 8] =
        [KEYS, CLIENT_CERTIFICATE, ADMIN_CERTIFICATE, PEER_CERTIFICATE, HOOK, BACKEND, WEBHOOK, FULL];
}

impl ServiceProblem {
    pub fn new(kind: &str, why: String) -> Self {
        Self { kind: kind.to_owned(), why, ..Self::default() }
    }
}

impl ServiceStatus {
    pub fn can_admit(&self) -> bool {
        !self.withdrawn && self.problems.iter().all(|problem| !problem.admits_nobody)
    }

    pub(crate) fn fails_deploy_check(&self) -> bool {
        self.problems.iter().any(|problem| problem.kind == problem_kind::REFUSALS)
    }

    /// True if both nodes make the same decision about every client and event.
    pub fn is_same_deploy(&self, other: &Self) -> bool {
        self.rules == other.rules && self.program == other.program
    }

    /// True if the dependency named `cause` has failed a notable share of requests, even if not consecutively.
    pub(crate) fn fails_often(&self, cause: &str) -> bool {
        [&self.recent.clients, &self.recent.events].into_iter().any(|outcomes| {
            let refused = outcomes.refused_for(cause);
            refused > 0 && refused * FAILING_SHARE_DIVISOR >= outcomes.accepted
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withdrawal_keeps_the_words_that_the_deploy_gate_matches_across_versions() {
        assert_eq!(WITHDRAWAL_TEXT, "this node admits nobody");
    }
}
