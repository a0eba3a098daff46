//! Decides from each poll of the `--join` addresses whether a node that is alone in its cluster stays ready. If they
//! lead to another cluster, the node that served clients first stays ready, and the *newcomer* does not. Does no I/O.

use super::{ForeignClusterStatus, OwnClusterFacts};
use crate::{
    command::NodeId,
    net::{REFUSAL_HAS_MAJORITY_SUFFIX, connect::handshake::ListenerAtAddress},
};

/// An address that is unreachable for this many polls is assumed to have no node.
const JOIN_UNREACHABLE_POLLS_MIN: u32 = 10;

/// The steps of one poll, in order. The caller executes them.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// Ask each address whether it refuses this node.
    Probe,
    /// Find out what listens at each address, if [`History::needs_listeners`].
    IdentifyListeners,
    Decide,
    Sleep,
    Stop,
}

pub struct Sample<'a> {
    pub node: NodeId,
    pub cluster: &'a str,
    pub own: OwnClusterFacts,
    /// The reasons that other nodes gave for refusing this one.
    pub refusals: Vec<String>,
    /// What listens at each address. Empty unless [`History::needs_listeners`].
    pub listeners: Vec<ListenerAtAddress>,
}

/// What a node remembers between polls.
#[derive(Clone, Copy, Debug)]
pub struct History {
    seniority: Seniority,
    has_logged_refusals: bool,
}

/// Whether this node served clients before any other node refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seniority {
    Unknown {
        polls: u32,
    },
    Served,
    /// Another node was at a `--join` address first, so any refusal makes this node unready.
    Newcomer,
}

pub struct Decision {
    pub status: ForeignClusterStatus,
    pub logs_refusals: bool,
    /// True if the node must now record on disk, for its next process, that it served clients first.
    pub marks_served_clients: bool,
    pub polls_again: bool,
}

impl History {
    /// `has_served` is true if an earlier process recorded that it served clients.
    pub fn new(has_served: bool) -> Self {
        let seniority = if has_served { Seniority::Served } else { Seniority::Unknown { polls: 0 } };
        Self { seniority, has_logged_refusals: false }
    }

    /// True if the node may finish starting before `step` is executed. The caller asks before every step. The node
    /// starts only once, at the first step that allows it, so later results have no effect.
    ///
    /// A node whose seniority is pending thus starts at one of two points:
    /// - If nobody refused it: `Probe`, **start**, `IdentifyListeners`, `Decide`. The slow step does not delay it.
    /// - If it was refused: `Probe`, `Decide`, **start**. The decision has already made it unready.
    pub fn allows_start_before(&self, step: Step, own: &OwnClusterFacts) -> bool {
        match step {
            Step::Probe | Step::Decide => !self.is_seniority_pending(own),
            Step::IdentifyListeners | Step::Sleep | Step::Stop => true,
        }
    }

    /// True if a lone node has yet to find out whether it is the newcomer.
    fn is_seniority_pending(&self, own: &OwnClusterFacts) -> bool {
        own.is_alone && matches!(self.seniority, Seniority::Unknown { .. })
    }

    /// True if the decision depends on the listeners. A refusal settles it, without waiting for slow addresses.
    pub fn needs_listeners(&self, sample: &Sample) -> bool {
        self.is_seniority_pending(&sample.own) && sample.refusals.is_empty()
    }
}

pub fn decide(history: History, sample: &Sample) -> (History, Decision) {
    let is_alone = sample.own.is_alone;
    let is_refused = !sample.refusals.is_empty();
    let seniority = match history.seniority {
        Seniority::Unknown { polls } if is_alone => decide_seniority(sample, polls + 1),
        unchanged => unchanged,
    };
    let has_served = seniority == Seniority::Served;
    let decision = Decision {
        status: if is_alone { resolve_cluster_conflict(sample, seniority) } else { ForeignClusterStatus::default() },
        logs_refusals: is_refused && !history.has_logged_refusals,
        marks_served_clients: has_served && history.seniority != Seniority::Served,
        polls_again: is_alone,
    };
    (History { seniority, has_logged_refusals: history.has_logged_refusals || is_refused }, decision)
}

/// Decides from one poll whether another node was there first. A refusal proves that, even if its sender has since
/// stopped. A closed port proves that no node is there, whereas an unreachable address takes several polls.
fn decide_seniority(sample: &Sample, polls: u32) -> Seniority {
    let Sample { refusals, listeners, .. } = sample;
    let may_be_other_node = |listener: &ListenerAtAddress| match listener {
        ListenerAtAddress::Node(there) => there.node != sample.node,
        ListenerAtAddress::Silent => true,
        ListenerAtAddress::Nobody | ListenerAtAddress::Unreachable | ListenerAtAddress::Unresolved => false,
    };
    let is_unreachable = |listener: &ListenerAtAddress| {
        matches!(listener, ListenerAtAddress::Unreachable | ListenerAtAddress::Unresolved)
    };
    if !refusals.is_empty() || listeners.iter().any(may_be_other_node) {
        Seniority::Newcomer
    } else if polls < JOIN_UNREACHABLE_POLLS_MIN && listeners.iter().any(is_unreachable) {
        Seniority::Unknown { polls }
    } else {
        Seniority::Served
    }
}

/// A newcomer *gives way* to any refusal: it is not ready. A node that has served only warns, unless it started from
/// the refusing cluster's data and that cluster still has its majority. Both conditions are read from the refusal's
/// text, which names the refusing cluster and has a suffix if that cluster has its majority.
fn resolve_cluster_conflict(sample: &Sample, seniority: Seniority) -> ForeignClusterStatus {
    let Sample { cluster, refusals, own, .. } = sample;
    let is_from_live_predecessor = |why: &&String| {
        why.contains(REFUSAL_HAS_MAJORITY_SUFFIX)
            && own.predecessors.iter().any(|predecessor| why.contains(predecessor))
    };
    let has_served = seniority == Seniority::Served;
    let decisive_refusal = if has_served { refusals.iter().find(is_from_live_predecessor) } else { refusals.first() };
    if let Some(why) = decisive_refusal {
        let unready_reason = split_brain_message(cluster, why);
        ForeignClusterStatus { gives_way: unready_reason, ..ForeignClusterStatus::default() }
    } else if let Some(why) = refusals.first() {
        ForeignClusterStatus { warning: foreign_newcomer_warning(cluster, why), ..ForeignClusterStatus::default() }
    } else {
        ForeignClusterStatus::default()
    }
}

fn split_brain_message(cluster: &str, why: &str) -> String {
    format!(
        "this node is alone in its cluster {cluster}, and --join leads to another one ({why}): this would cause a \
         split brain. Choose the node whose data you want to keep. Stop the others, move their data directories aside \
         and start them again so that they join it. If this node should run alone, start it without --join"
    )
}

fn foreign_newcomer_warning(cluster: &str, why: &str) -> String {
    format!(
        "this node keeps serving its clients in cluster {cluster}, and --join leads to a node in another cluster \
         ({why}). Choose the cluster whose data you want to keep. Stop the nodes of the other one, move their data \
         directories aside and start them again so that they join it"
    )
}
