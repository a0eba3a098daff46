//! Derives the cluster's limits from the settings of its voters.
//!
//! A lower limit deletes data, so neither an election nor a forgotten setting may cause one. Each voter asks for the value
//! that it was given, or else for the cluster's, and the highest value applies. So one voter raises a limit, and only all
//! of them lower it. A voter whose settings are unknown asks for the cluster's values too.

use crate::{
    command::{Command, ExplicitLimits, Limit, Limits, NodeId},
    level,
    state::State,
};

/// One node's part in the agreement.
pub(crate) struct LimitAgreement {
    node: NodeId,
    /// Limits with which this node begins a new cluster.
    initial: Limits,
    /// `None` for a store without an agreement, which enforces `initial` whenever it leads.
    explicit: Option<ExplicitLimits>,
    /// True if this node has stored the first limits, and has not compared them with the settings of all voters yet.
    is_new_cluster: bool,
    /// Number of voters that this node was told to expect.
    expect: Option<usize>,
}

impl LimitAgreement {
    pub fn new(node: NodeId, initial: Limits, explicit: Option<ExplicitLimits>, expect: Option<usize>) -> Self {
        Self { node, initial, explicit, is_new_cluster: false, expect }
    }

    /// The command that declares this node's limits, if the state lacks them. None is needed where all is at its default.
    pub fn due_declaration(&self, state: &State) -> Option<Command> {
        let explicit = self.explicit.as_ref().filter(|own| !own.is_empty() || *state.limits() != Limits::default())?;
        let is_due = state.cluster_supports(level::DECLARED_LIMITS) && state.declared_limits(self.node).is_none();
        is_due.then(|| Command::DeclareLimits(explicit.clone()))
    }

    /// The command with which a leader changes the cluster's limits, if they are not the agreed ones.
    pub fn due_change(&mut self, state: &State, voters: impl Iterator<Item = NodeId>) -> Option<Command> {
        let current = state.limits();
        let limits = if self.explicit.is_none() || *current == Limits::UNBOUNDED {
            self.is_new_cluster = true;
            self.initial.clone()
        } else {
            let declared = |id| if id == self.node { self.explicit.clone() } else { state.declared_limits(id) };
            let mut voters: Vec<_> = voters.map(declared).collect();
            // The first node of a restored or recovered cluster does not decide for those that have yet to join.
            if !state.predecessors().is_empty() && Some(voters.len()) < self.expect {
                voters.push(None);
            }
            let limits = agreed_limits(current, &voters, self.is_new_cluster);
            self.is_new_cluster &= limits != *current || voters.contains(&None);
            limits
        };
        (limits != *current).then(|| match state.cluster_supports(level::DECLARED_LIMITS) {
            true => Command::ChangeLimits { seen: current.clone().into(), limits: limits.into() },
            false => Command::SetLimits(limits),
        })
    }
}

/// The limits that follow from the settings of all voters. `None` stands for a voter whose settings are unknown.
fn agreed_limits(current: &Limits, voters: &[Option<ExplicitLimits>], is_new_cluster: bool) -> Limits {
    let mut agreed = Limits::from_fn(|limit| {
        let kept = current.get(limit);
        // The first limits of a cluster are those of its first leader, which alone must not undercut a default.
        let unset = if is_new_cluster { kept.max(Limits::default().get(limit)) } else { kept };
        let wanted = voters.iter().map(|voter| voter.as_ref().map_or(kept, |own| *own.get(&limit).unwrap_or(&unset)));
        wanted.max().unwrap_or(kept)
    });
    if !voters.iter().flatten().any(|own| own.contains_key(&Limit::HistoryBytes)) {
        agreed.history_bytes = unset_history_bytes(current, agreed.history_size);
    }
    agreed
}

/// The `history_bytes` of a cluster in which no voter sets it. A value that was once set stays, until a larger size needs more.
fn unset_history_bytes(current: &Limits, history_size: u64) -> u64 {
    // Earlier versions stored the default with any size.
    let derived = [Limits::history_bytes_for(current.history_size), Limits::default().history_bytes];
    if derived.contains(&current.history_bytes) {
        Limits::history_bytes_for(history_size)
    } else if history_size > current.history_size {
        Limits::history_bytes_for(history_size).max(current.history_bytes)
    } else {
        current.history_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::{Limit::*, *};

    fn given<const N: usize>(limits: [(Limit, u64); N]) -> Option<ExplicitLimits> {
        Some(limits.into())
    }

    #[test]
    fn one_voter_raises_a_limit_and_only_all_lower_it() {
        let current = Limits::from_fn(|_| 50);
        for limit in [
            HistorySize,
            HistoryTtl,
            HistoryBytes,
            MidWindow,
            MidsPerUser,
            RoomsPerUser,
            SessionsPerUser,
            PresenceLimit,
        ] {
            let set = |value| given([(limit, value)]);
            for (voters, expected) in [
                ([given([]), given([])], 50),
                ([set(10), given([])], 50),
                ([set(10), None], 50),
                ([set(10), set(50)], 50),
                ([set(10), set(20)], 20),
                ([None, set(70)], 70),
            ] {
                let agreed = agreed_limits(&current, &voters, false);
                assert_eq!(agreed.get(limit), expected, "{voters:?}");
                assert_eq!(agreed_limits(&agreed, &voters, false), agreed, "the result is stable");
            }
        }
    }

    #[test]
    fn first_leader_alone_does_not_undercut_a_default() {
        let (first, low) = (Limits { history_size: 10, ..Limits::default() }, given([(HistorySize, 10)]));
        assert_eq!(agreed_limits(&first, &[low.clone(), given([])], true), Limits::default());
        assert_eq!(agreed_limits(&first, &[low.clone(), low, None], true), first);
    }

    #[test]
    fn history_bytes_follows_the_size_unless_it_is_set() {
        for (history_size, mib, voter, expected) in [
            (1000, 4, given([(HistorySize, 100_000)]), 400),
            (100_000, 4, given([]), 400),
            (100_000, 400, given([(HistorySize, 10)]), 4),
            (100_000, 4, given([(HistoryBytes, 4 << 20)]), 4),
            (100_000, 9, given([]), 9),
            (100_000, 900, given([(HistorySize, 10)]), 900),
            (1000, 9, given([(HistorySize, 100_000)]), 400),
        ] {
            let current = Limits { history_size, history_bytes: mib << 20, ..Limits::default() };
            assert_eq!(agreed_limits(&current, &[voter], false).history_bytes >> 20, expected, "{current:?}");
        }
    }
}
