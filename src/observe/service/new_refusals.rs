//! Decides whether restarted nodes refuse what the old ones accept.
//!
//! Every cluster refuses some clients, so each cause is compared with its share on the old nodes. The number of refusals that is
//! proof depends on who can cause them, and on what the deploy changes: see `Subject::proof_count`.
//!
//! Nodes with the same rules and program decide alike, so a difference between them is due to their clients.

use std::{collections::BTreeSet, fmt};

use super::ServiceStatus;
use crate::limits::outcomes::{CauseClass, ClientCause, NodeOutcomes, Outcomes, TRANSIENT_EVENT_CAUSE};

/// Smallest share of refusals that counts: one in this many.
const NOTABLE_SHARE_DIVISOR: u64 = 100;
/// A share below one in this many needs [`SMALL_SHARE_PROOF_MIN`] refusals, because one client may cause a few.
const SMALL_SHARE_DIVISOR: u64 = 10;
const SMALL_SHARE_PROOF_MIN: u64 = 10;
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
    pub evidence: Evidence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    Proven,
    /// The refusals count only if the rules have changed, and no old node has broadcast its settings yet.
    RulesUnknown,
    /// The refusals are too few to rule out chance.
    TooFew,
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

/// The differences between the restarted nodes and the old ones.
#[derive(Clone, Copy)]
struct Change {
    rules: bool,
    credentials: bool,
    /// False if all old nodes have a version that reports nothing.
    has_old_counts: bool,
}

impl Subject {
    fn outcomes(self, of: &NodeOutcomes) -> &Outcomes {
        match self {
            Self::Sessions => &of.sessions,
            Self::Clients => &of.clients,
            Self::Events => &of.events,
        }
    }

    /// Number of refusals that are proof. `None` if no number is.
    fn proof_count(self, cause: &str, new: Share, change: Change) -> Option<u64> {
        // Without the counts of the old nodes, only a node that accepts nothing is suspect.
        let has_new_rules = change.rules && (change.has_old_counts || new.accepted == 0);
        match (self, class_of(cause)) {
            (Self::Events, _) => (has_new_rules && cause != TRANSIENT_EVENT_CAUSE).then_some(3),
            (_, CauseClass::Unrelated) => None,
            (Self::Sessions, CauseClass::SignedToken) => Some(1),
            // Logins end while their tabs are open, so most of the sessions must be refused.
            (Self::Sessions, CauseClass::Application) => Some((new.accepted * 3).max(5)),
            (Self::Sessions, _) => Some(2),
            // Another application may get its tokens from the same login service.
            (Self::Clients, CauseClass::SignedToken) => (change.has_old_counts || has_new_rules).then_some(2),
            (Self::Clients, CauseClass::BadToken) => (has_new_rules && change.credentials).then_some(3),
            (Self::Clients, _) => has_new_rules.then_some(3),
        }
    }
}

/// The class of a client's cause. One that only a later version knows gets the class that proves least.
fn class_of(cause: &str) -> CauseClass {
    ClientCause::from_label(cause).map_or(CauseClass::Application, ClientCause::class)
}

impl Share {
    fn of(nodes: &[&ServiceStatus], subject: Subject, cause: &str) -> Self {
        let all = || nodes.iter().map(|node| subject.outcomes(&node.recent));
        Self { refused: all().map(|it| it.refused_for(cause)).sum(), accepted: all().map(|it| it.accepted).sum() }
    }

    fn total(self) -> u64 {
        self.refused + self.accepted
    }

    fn is_proof(self, count_min: u64, old: Self) -> bool {
        let is_small = self.refused * SMALL_SHARE_DIVISOR < self.total();
        self.refused >= count_min.max(if is_small { SMALL_SHARE_PROOF_MIN } else { 0 })
            && self.refused > COUNT_FACTOR_MIN * old.refused
    }

    fn is_far_above(self, old: Self) -> bool {
        self.refused * NOTABLE_SHARE_DIVISOR >= self.total()
            && self.refused * old.total() >= SHARE_FACTOR_MIN * old.refused * self.total()
    }
}

impl NewRefusal {
    /// True if a stranger's bad tokens or events can have caused these refusals.
    pub fn may_be_of_stranger(&self) -> bool {
        match (self.subject, class_of(&self.cause)) {
            (Subject::Sessions, _) | (Subject::Clients, CauseClass::Connection) => false,
            (Subject::Clients, CauseClass::SignedToken) => self.old.accepted == 0,
            _ => true,
        }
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
    let has_old_counts = !reporting.is_empty();
    let differs = |field: fn(&ServiceStatus) -> &str| match has_old_counts {
        true => Some(reporting.iter().any(|old| field(old) != field(first))),
        false => new.iter().filter_map(|node| node.differs_from_peers).max(),
    };
    let (rules, credentials) = (differs(|it| &it.rules), differs(|it| &it.credentials));
    let change = |if_unknown| Change {
        rules: rules.unwrap_or(if_unknown),
        credentials: credentials.unwrap_or(if_unknown),
        has_old_counts,
    };
    let judge = |subject: Subject, cause: &String| {
        let (new, old) = (Share::of(new, subject, cause), Share::of(&reporting, subject, cause));
        let evidence = match subject.proof_count(cause, new, change(false)) {
            Some(proof) if new.is_proof(proof, old) => Evidence::Proven,
            Some(_) => Evidence::TooFew,
            None => subject.proof_count(cause, new, change(true)).map(|_| Evidence::RulesUnknown)?,
        };
        new.is_far_above(old).then(|| NewRefusal { subject, cause: cause.clone(), new, old, evidence })
    };
    let mut found = Vec::new();
    for subject in [Subject::Sessions, Subject::Clients, Subject::Events] {
        let causes: BTreeSet<_> = new.iter().flat_map(|node| subject.outcomes(&node.recent).refused.keys()).collect();
        found.extend(causes.into_iter().filter_map(|cause| judge(subject, cause)));
    }
    found.sort_by_key(|refusal| refusal.evidence);
    found
}
