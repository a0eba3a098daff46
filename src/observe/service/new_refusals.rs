//! Detects changed nodes that refuse returning clients, by comparing their reports with those of the old nodes.
//!
//! A node's own verdict needs a running old node. This comparison still works once a deploy has replaced the last one.

use std::fmt;

use super::ServiceStatus;
use crate::limits::outcomes::{CauseClass, ClientCause};

/// This many refused sessions rule out chance.
const REFUSED_SESSIONS_MIN: u64 = 2;

/// A finding that a changed node refuses most of its returning clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRefusal {
    pub subject: Subject,
    /// The most frequent cause.
    pub cause: String,
    refused: u64,
    accepted: u64,
    pub evidence: Evidence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    Proven,
    /// Never reported. It remains because it is public API.
    RulesUnknown,
    /// The refusals are too few to rule out chance.
    TooFew,
}

/// What is refused. Only `Sessions` is ever reported; the other variants remain because they are public API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Sessions,
    Clients,
    Events,
}

impl NewRefusal {
    /// True if an unknown client, which has no session, could have caused these refusals.
    pub fn may_be_of_stranger(&self) -> bool {
        self.subject != Subject::Sessions
    }
}

impl fmt::Display for NewRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, refused, accepted, .. } = self;
        write!(f, "{refused} of {} returning clients were refused (cause: {cause})", refused + accepted)
    }
}

/// Compares the `new` nodes, which all have the same rules and binary, with the `old` ones. An old node is `None` if
/// its version reports nothing. Proven findings come first.
pub fn find_new_refusals(new: &[&ServiceStatus], old: &[Option<&ServiceStatus>]) -> Vec<NewRefusal> {
    let Some(first_new) = new.first() else { return Vec::new() };
    let may_differ = |report: &Option<&ServiceStatus>| report.is_none_or(|report| !report.is_same_deploy(first_new));
    let old: Vec<_> = old.iter().copied().filter(may_differ).collect();
    if old.is_empty() {
        return Vec::new();
    }

    // Each new node may refuse as many sessions as the old nodes do together.
    let excused: u64 = old.into_iter().flatten().map(lasting_refusal_count).sum();
    // Compare each node separately, because a refused client tries all of them.
    let compare = |node: &&ServiceStatus| {
        let (cause, _) = lasting_refusals(node).max_by_key(|(_, count)| *count)?;
        let refused = lasting_refusal_count(node).saturating_sub(excused);
        let accepted = node.recent.sessions.accepted;
        let evidence = if refused >= REFUSED_SESSIONS_MIN { Evidence::Proven } else { Evidence::TooFew };
        let cause = cause.to_owned();
        (refused > accepted).then_some(NewRefusal { subject: Subject::Sessions, cause, refused, accepted, evidence })
    };
    let mut findings: Vec<_> = new.iter().filter_map(compare).collect();
    findings.sort_by_key(|refusal| refusal.evidence);
    findings
}

fn lasting_refusal_count(node: &ServiceStatus) -> u64 {
    lasting_refusals(node).map(|(_, count)| count).sum()
}

/// Refused sessions by cause, excluding expired tokens, bans and failing dependencies.
fn lasting_refusals(node: &ServiceStatus) -> impl Iterator<Item = (&str, u64)> {
    let refusals = node.recent.sessions.refused.iter().map(|(cause, count)| (cause.as_str(), *count));
    refusals.filter(|(cause, _)| {
        let class = ClientCause::from_label(cause).map(ClientCause::class);
        !matches!(class, Some(CauseClass::Unrelated | CauseClass::NoResponse))
    })
}
