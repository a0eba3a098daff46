//! Compares the share of its arrivals that a changed node accepts with the share of the old nodes. Below half of it, the node fails.
//!
//! Every arrival that is not accepted counts, whatever the cause, unless the old nodes would have refused it too: see `Blame`.

use std::fmt;

use super::ServiceStatus;
use crate::limits::outcomes::{CauseClass, ClientCause, Outcomes, TRANSIENT_EVENT_CAUSE, Tally, cause};

/// Factor by which the refusals for a cause must outnumber those of all old nodes. The share alone misleads, because a restarted
/// node has no clients yet, and a balancer may send it all of a stranger's attempts.
const COUNT_FACTOR_MIN: u64 = 2;

/// Causes for which every node refuses an event. They count only on a node with a stricter setting.
const COMMON_EVENT_CAUSES: [&str; 7] =
    [TRANSIENT_EVENT_CAUSE, "bad_request", "blocked", "mid_reused", "not_found", "not_member", "room_name"];

/// The finding that changed nodes accept a much smaller share than the old ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRefusal {
    pub subject: Subject,
    /// The most frequent cause.
    pub cause: String,
    noun: &'static str,
    new: Share,
    old: Share,
    blame: Blame,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Share {
    refused: u64,
    accepted: u64,
}

/// The party that is responsible for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Blame {
    /// The old nodes would have refused it too.
    Client,
    Unknown,
    /// The old nodes accept it.
    Deploy,
}

/// The differences between a node and the old ones.
pub(super) struct Change<'a> {
    /// `None` while the old nodes have a version that reports no rules, and have not broadcast their settings.
    rules: Option<bool>,
    credentials: bool,
    /// Whether the node has a reason of its own to refuse for a cause. `None` if that is not known.
    is_stricter: &'a dyn Fn(&str) -> Option<bool>,
}

impl<'a> Change<'a> {
    /// `old` has the reports of the old nodes whose version gives one.
    pub fn new(own: &ServiceStatus, old: &[&ServiceStatus], is_stricter: &'a dyn Fn(&str) -> Option<bool>) -> Self {
        let differs = |field: fn(&ServiceStatus) -> &str| {
            old.iter().map(|old| field(old) != field(own)).max().or(own.differs_from_peers)
        };
        Self { rules: differs(|it| &it.rules), credentials: differs(|it| &it.credentials) != Some(false), is_stricter }
    }

    fn blame(&self, subject: Subject, cause: &str) -> Blame {
        let class = ClientCause::from_label(cause).map(ClientCause::class);
        let is_stricter = match class {
            // A failure of the keys or the hook is a problem of the node, which ends when they respond again.
            Some(CauseClass::Unrelated | CauseClass::NoResponse) => return Blame::Client,
            _ if COMMON_EVENT_CAUSES.contains(&cause) => (self.is_stricter)(cause).or(Some(false)),
            Some(CauseClass::BadToken) if !self.credentials => Some(false),
            _ => (self.is_stricter)(cause),
        };
        match (subject, is_stricter) {
            (_, Some(true)) => Blame::Deploy,
            // A session proves that a node has admitted its client. But its user may have logged out since.
            (Subject::Sessions, None) if class != Some(CauseClass::Application) => Blame::Deploy,
            (Subject::Sessions, _) => Blame::Unknown,
            (_, Some(false)) => Blame::Client,
            (Subject::Clients, None) if self.rules == Some(false) && cause != cause::NO_REPLY => Blame::Client,
            (_, None) => Blame::Unknown,
        }
    }

    /// Compares two tallies by the refusals with at least this blame. The proven findings come first.
    pub fn compare(&self, new: &Tally, old: &Tally, blame: Blame) -> Vec<NewRefusal> {
        let compare = |subject, noun, blame, of: fn(&Tally) -> &Outcomes| {
            let counts = |(cause, count): &(&String, &u64)| {
                self.blame(subject, cause) >= blame && **count > COUNT_FACTOR_MIN * of(old).refused_for(cause)
            };
            let causes: Vec<_> = of(new).refused.iter().filter(counts).map(|(cause, _)| cause.as_str()).collect();
            let cause = *causes.iter().max_by_key(|cause| of(new).refused_for(cause))?;
            let new = Share::of(of(new), &causes);
            let old = Share::of(of(old), &causes);
            let evidence = self.evidence(subject, cause, new);
            new.is_below_half_of(old).then(|| NewRefusal {
                subject,
                cause: cause.to_owned(),
                noun,
                new,
                old,
                blame,
                evidence,
            })
        };
        let found = [
            compare(Subject::Sessions, "returning clients", blame, |it| &it.node.sessions),
            compare(Subject::Clients, "clients", blame, |it| &it.node.clients),
            compare(Subject::Events, "messages", blame, |it| &it.messages),
            // Users try rooms that are closed to them, and may do nothing else.
            compare(Subject::Events, "joins", Blame::Deploy, |it| &it.joins),
        ];
        let mut found: Vec<_> = found.into_iter().flatten().collect();
        found.sort_by_key(|refusal| refusal.evidence);
        found
    }

    fn evidence(&self, subject: Subject, cause: &str, share: Share) -> Evidence {
        let refusals_min = match (subject, ClientCause::from_label(cause).map(ClientCause::class)) {
            (Subject::Sessions, Some(CauseClass::SignedToken)) => 1,
            // Logins end while their tabs are open.
            (Subject::Sessions, Some(CauseClass::Application)) => (share.accepted * 3).max(5),
            (Subject::Sessions, _) | (_, Some(CauseClass::SignedToken)) => 2,
            _ => 3,
        };
        if subject != Subject::Sessions && self.rules.is_none() {
            Evidence::RulesUnknown
        } else if share.refused < refusals_min {
            Evidence::TooFew
        } else {
            Evidence::Proven
        }
    }
}

impl Share {
    fn of(outcomes: &Outcomes, causes: &[&str]) -> Self {
        Self { refused: causes.iter().map(|cause| outcomes.refused_for(cause)).sum(), accepted: outcomes.accepted }
    }

    fn total(self) -> u64 {
        self.refused + self.accepted
    }

    /// `old` is credited with one more acceptance, so that idle nodes count as accepting everything.
    fn is_below_half_of(self, old: Self) -> bool {
        2 * self.accepted * (old.total() + 1) < (old.accepted + 1) * self.total()
    }
}

impl NewRefusal {
    pub(super) fn only_old_nodes_accept(&self) -> bool {
        self.new.accepted == 0 && self.old.accepted > 0
    }

    /// True if a stranger's bad tokens or events can have caused these refusals.
    pub fn may_be_of_stranger(&self) -> bool {
        self.blame != Blame::Deploy && self.subject != Subject::Sessions
    }
}

impl fmt::Display for NewRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { noun, cause, new, old, .. } = self;
        write!(f, "{} of {} {noun} were refused (cause: {cause})", new.refused, new.total())?;
        match old.total() {
            0 => Ok(()),
            total => write!(f, ", but {} of {total} on the old nodes", old.refused),
        }
    }
}

/// Compares the nodes `new` with the nodes `old` from outside, without their settings. All of `new` have the same rules and
/// program. An old node is `None` if its version reports nothing.
pub fn find_new_refusals(new: &[&ServiceStatus], old: &[Option<&ServiceStatus>]) -> Vec<NewRefusal> {
    let Some(first) = new.first() else { return Vec::new() };
    let reporting: Vec<_> = old.iter().flatten().copied().filter(|old| !old.is_same_deploy(first)).collect();
    if reporting.is_empty() && !old.contains(&None) {
        return Vec::new();
    }
    let sum = |nodes: &[&ServiceStatus]| nodes.iter().map(|node| Tally::estimate(&node.recent)).sum();
    Change::new(first, &reporting, &|_| None).compare(&sum(new), &sum(&reporting), Blame::Unknown)
}
