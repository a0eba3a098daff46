//! Decides whether restarted nodes refuse what the old ones accept.
//!
//! Every cluster refuses some clients, so each cause is compared with its share on the old nodes. The number of refusals that
//! counts as proof depends on who can cause them:
//!
//! | the refused client | proof | holds if the old nodes differ in |
//! | --- | --- | --- |
//! | has a session, and a token with a valid signature | 1 | rules or program |
//! | has one of the two | 2 | rules or program |
//! | has neither, so it may be a stranger; any event | 3 | rules, and they report their own counts |
//!
//! Nodes with the same rules and program decide alike, so a difference between them is due to their clients.

use std::{collections::BTreeSet, fmt};

use super::ServiceStatus;
use crate::limits::outcomes::{ClientCause, NodeOutcomes, Outcomes, TRANSIENT_EVENT_CAUSE};

/// Smallest share of refusals that counts: one in this many.
const NOTABLE_SHARE_DIVISOR: u64 = 10;
/// Factor by which the share of refusals must exceed that of the old nodes.
const SHARE_FACTOR_MIN: u64 = 4;
/// Factor by which the number of refusals must exceed that of all old nodes. The share alone misleads, because a restarted node
/// has no clients yet, and a balancer may send it all of a stranger's attempts.
const COUNT_FACTOR_MIN: u64 = 2;

/// A cause for which restarted nodes refuse a larger share than the old ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRefusal {
    pub subject: Subject,
    pub cause: String,
    new: Share,
    old: Share,
    /// False while the refusals are too few to rule out chance.
    pub is_proven: bool,
}

/// The things that are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Sessions,
    Clients,
    Events,
}

/// Refusals for one cause, beside what was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    refused: u64,
    accepted: u64,
}

impl Subject {
    fn outcomes(self, of: &NodeOutcomes) -> &Outcomes {
        match self {
            Self::Sessions => &of.sessions,
            Self::Clients => &of.clients,
            Self::Events => &of.events,
        }
    }

    /// Number of refusals that are proof. `None` if no number is. `counts_anybody` is true if the third row of the
    /// module's table holds.
    fn proof_count(self, cause: &str, counts_anybody: bool) -> Option<u64> {
        let known = ClientCause::from_label(cause);
        let is_signed = known.is_some_and(ClientCause::follows_valid_signature);
        match self {
            Self::Events => (counts_anybody && cause != TRANSIENT_EVENT_CAUSE).then_some(3),
            _ if known.is_some_and(|cause| !cause.depends_on_deploy()) => None,
            Self::Sessions => Some(if is_signed { 1 } else { 2 }),
            Self::Clients if is_signed => Some(2),
            Self::Clients => counts_anybody.then_some(3),
        }
    }
}

impl Share {
    fn of(nodes: &[&ServiceStatus], subject: Subject, cause: &str) -> Self {
        let all = || nodes.iter().map(|node| subject.outcomes(&node.recent));
        Self { refused: all().map(|it| it.refused_for(cause)).sum(), accepted: all().map(|it| it.accepted).sum() }
    }

    fn total(self) -> u64 {
        self.refused + self.accepted
    }

    fn is_far_above(self, old: Self) -> bool {
        self.refused * NOTABLE_SHARE_DIVISOR >= self.total()
            && self.refused * old.total() >= SHARE_FACTOR_MIN * old.refused * self.total()
    }
}

impl NewRefusal {
    /// True if no stranger can have caused these refusals.
    pub fn concerns_known_clients(&self) -> bool {
        self.subject.proof_count(&self.cause, false).is_some()
    }
}

impl fmt::Display for NewRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subject, cause, new, old, .. } = self;
        let subject = match subject {
            Subject::Sessions => "returning clients",
            Subject::Clients => "clients",
            Subject::Events => "events",
        };
        write!(f, "{} of {} {subject} were refused (cause: {cause})", new.refused, new.total())?;
        match old.total() {
            0 => Ok(()),
            total => write!(f, ", but {} of {total} on the old nodes", old.refused),
        }
    }
}

/// Finds the causes for which the nodes `new` refuse more than the nodes `old`, the proven ones first. All of `new` have the same
/// rules and program. An old node is `None` if its version reports nothing.
pub fn find_new_refusals(new: &[&ServiceStatus], old: &[Option<&ServiceStatus>]) -> Vec<NewRefusal> {
    let Some(first) = new.first() else { return Vec::new() };
    let reporting: Vec<_> = old.iter().flatten().copied().filter(|old| !old.is_same_deploy(first)).collect();
    if reporting.is_empty() && !old.contains(&None) {
        return Vec::new();
    }
    let have_other_rules = reporting.iter().any(|old| old.rules != first.rules);
    let mut found = Vec::new();
    for subject in [Subject::Sessions, Subject::Clients, Subject::Events] {
        let causes = new.iter().flat_map(|node| subject.outcomes(&node.recent).refused.keys());
        for cause in causes.collect::<BTreeSet<_>>() {
            let (new, old) = (Share::of(new, subject, cause), Share::of(&reporting, subject, cause));
            let counts_anybody = have_other_rules && old.accepted > 0;
            if let Some(proof) = subject.proof_count(cause, counts_anybody)
                && new.is_far_above(old)
            {
                let is_proven = new.refused >= proof && new.refused > COUNT_FACTOR_MIN * old.refused;
                found.push(NewRefusal { subject, cause: cause.clone(), new, old, is_proven });
            }
        }
    }
    found.sort_by_key(|refusal| !refusal.is_proven);
    found
}
