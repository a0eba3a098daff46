//! Declares this node's limit settings and, on the leader, derives the cluster's limits from those of all voters.
//!
//! Lowering a limit deletes data, so an election must not cause it. Each voter asks for a value, or accepts the
//! cluster's current one, as does a voter whose settings are unknown. The highest value wins, so one voter can raise a
//! limit, but it takes all of them to lower it.
//!
//! The voters' settings are usually copies of one file, with the same typo. Lowering a history limit (a *fall*)
//! therefore also waits for a grace period, measured on the state's clock, which advances only while the cluster runs.

use std::collections::BTreeMap;

use crate::{
    command::{Command, ExplicitLimits, LimitKey, LimitSchedule, LimitSettings, Limits, NodeId, PendingFall, Stamp},
    level,
    state::State,
};

/// An idle leader stores the state's clock this often per grace period, since a crash loses the time not yet stored.
const CLOCK_WRITES_PER_GRACE: u64 = 1000;

pub(crate) struct LimitAgreement {
    node: NodeId,
    /// The limits that this node gives a new cluster.
    initial: Limits,
    /// This node's configured values. With `None`, it ignores other voters and enforces `initial` whenever it leads.
    explicit: Option<LimitSettings>,
    /// True from when this node proposes `initial` until the settings of all voters have confirmed the limits.
    is_new_cluster: bool,
    expected_voters: Option<usize>,
}

impl LimitAgreement {
    pub fn new(node: NodeId, initial: Limits, explicit: Option<LimitSettings>, expected_voters: Option<usize>) -> Self {
        Self { node, initial, explicit, is_new_cluster: false, expected_voters }
    }

    /// The next command that declares this node's settings, if the state lacks them: the grace period, then the limits.
    pub fn due_declaration(&self, state: &State) -> Option<Command> {
        if !state.cluster_supports(level::DECLARED_LIMITS) {
            return None;
        }
        let own = self.own_settings(state)?;
        if state.declared_grace().get(&self.node).copied() != own.grace_ms {
            return Some(Command::DeclareGrace(own.grace_ms));
        }
        let is_due = state.declared_limits(self.node).as_ref() != Some(&own.limits);
        is_due.then_some(Command::DeclareLimits(own.limits))
    }

    /// The values that this node asks for. Older versions would shorten the history without a grace period. While they
    /// are in the cluster, a node that wants a grace period therefore asks for at least the current history limits.
    fn own_settings(&self, state: &State) -> Option<LimitSettings> {
        let mut own = self.explicit.clone()?;
        if state.cluster_supports(level::HISTORY_GRACE) {
            return Some(own);
        }
        let wants_grace = own.grace_ms.is_some_and(|grace_ms| grace_ms > 0);
        own.grace_ms = None;
        if wants_grace && has_stored_limits(state.limits()) {
            for (limit, value) in &mut own.limits {
                if LimitKey::Limit(*limit).is_history() {
                    *value = state.limits().get(*limit).max(*value);
                }
            }
        }
        Some(own)
    }

    /// The command that a leader proposes if the cluster's limits are not the agreed ones. `now` is the state's clock.
    pub fn due_change(&mut self, state: &State, voters: impl Iterator<Item = NodeId>, now: Stamp) -> Option<Command> {
        let current = state.limit_schedule();
        let imposes_initial_limits = self.explicit.is_none() || !has_stored_limits(&current.limits);
        let next = if imposes_initial_limits {
            self.is_new_cluster = true;
            LimitSchedule { limits: self.initial.clone(), ..LimitSchedule::default() }
        } else {
            let settings = self.voter_settings(state, voters);
            let next = next_schedule(&current, &settings, self.is_new_cluster, now);
            let are_limits_confirmed = next.limits == current.limits && are_all_known(&settings);
            if are_limits_confirmed {
                self.is_new_cluster = false;
            }
            next
        };

        // Any command stores the clock, so during a grace period even an unchanged schedule is proposed now and then.
        let is_in_grace_period = current.deadline().is_some_and(|deadline| now < deadline);
        let unstored_ms = now.saturating_sub(state.clock());
        let is_clock_stale = is_in_grace_period && unstored_ms > current.grace_ms / CLOCK_WRITES_PER_GRACE;
        if next == current && !is_clock_stale {
            return None;
        }
        Some(newest_supported_command(state, current, next))
    }

    /// The settings of each voter, or `None` for a voter whose settings are unknown.
    fn voter_settings(&self, state: &State, voters: impl Iterator<Item = NodeId>) -> Vec<Option<LimitSettings>> {
        let settings_of = |id| if id == self.node { self.own_settings(state) } else { state.declared_settings(id) };
        let mut settings: Vec<_> = voters.map(settings_of).collect();
        // A restored or recovered cluster begins with one voter, which must not decide for those yet to join. One
        // unknown voter stands in for them.
        let is_restored = !state.predecessors().is_empty();
        if is_restored && self.expected_voters.is_some_and(|expected| settings.len() < expected) {
            settings.push(None);
        }
        settings
    }
}

fn newest_supported_command(state: &State, current: LimitSchedule, next: LimitSchedule) -> Command {
    if state.cluster_supports(level::HISTORY_GRACE) {
        Command::ScheduleLimits { seen: current.into(), next: next.into() }
    } else if state.cluster_supports(level::DECLARED_LIMITS) {
        Command::ChangeLimits { seen: current.limits.into(), limits: next.limits.into() }
    } else {
        Command::SetLimits(next.limits)
    }
}

impl LimitSchedule {
    /// The schedule that a leader derives from these voters' settings (`None` if unknown) at the state's time `now`.
    pub fn with_voters(&self, voters: &[Option<LimitSettings>], now: Stamp) -> Self {
        let is_new_cluster = false;
        next_schedule(self, voters, is_new_cluster, now)
    }
}

fn has_stored_limits(limits: &Limits) -> bool {
    *limits != Limits::UNBOUNDED
}

fn are_all_known(voters: &[Option<LimitSettings>]) -> bool {
    voters.iter().all(Option::is_some)
}

fn next_schedule(
    current: &LimitSchedule,
    voters: &[Option<LimitSettings>],
    is_new_cluster: bool,
    now: Stamp,
) -> LimitSchedule {
    let agreed = schedule_without_delay(current, voters, is_new_cluster);
    // `DELAYED` values, which are the history limits and the grace period, may rise at once but not fall.
    let mut next =
        LimitSchedule::from_fn(
            |key| {
                if key.is_history() { agreed.get(key).max(current.get(key)) } else { agreed.get(key) }
            },
        );
    next.pending = pending_fall(current, voters, is_new_cluster, now);
    let is_fall_due = next.deadline().is_some_and(|deadline| deadline <= now);
    if is_fall_due && are_all_known(voters) { next.after_fall() } else { next }
}

/// The fall that the voters ask for. Starting or changing a fall takes all voters' settings, but any known voter can
/// cancel it. A restarting voter is unknown until it declares its settings, so it leaves a pending fall as it is.
fn pending_fall(
    current: &LimitSchedule,
    voters: &[Option<LimitSettings>],
    is_new_cluster: bool,
    now: Stamp,
) -> Option<PendingFall> {
    let known_voters: Vec<_> = voters.iter().filter(|voter| voter.is_some()).cloned().collect();
    let wanted = schedule_without_delay(current, &known_voters, is_new_cluster);
    let mut values = BTreeMap::new();
    for key in LimitKey::DELAYED {
        let known_voters_want_less = wanted.get(key) < current.get(key);
        if !known_voters_want_less {
            continue;
        }
        if are_all_known(voters) {
            values.insert(key, wanted.get(key));
        } else if let Some(already_pending) = current.pending_value(key) {
            values.insert(key, already_pending);
        }
    }
    // A new value restarts the grace period, so that no value falls after only part of it.
    let has_new_value = values.iter().any(|(key, value)| current.pending_value(*key) != Some(*value));
    let since = match &current.pending {
        Some(pending) if !has_new_value => pending.since,
        _ => now,
    };
    (!values.is_empty()).then_some(PendingFall { values, since })
}

fn schedule_without_delay(
    current: &LimitSchedule,
    voters: &[Option<LimitSettings>],
    is_new_cluster: bool,
) -> LimitSchedule {
    let limits: Vec<_> = voters.iter().map(|voter| Some(voter.as_ref()?.limits.clone())).collect();
    let configured_grace = |voter: &Option<LimitSettings>| voter.as_ref()?.grace_ms;
    let grace = voters.iter().map(|voter| configured_grace(voter).unwrap_or(current.grace_ms));
    LimitSchedule {
        limits: agreed_limits(&current.limits, &limits, is_new_cluster),
        grace_ms: grace.max().unwrap_or(current.grace_ms),
        pending: None,
    }
}

/// The limits that follow from the settings of all voters. `None` stands for a voter whose settings are unknown.
fn agreed_limits(current: &Limits, voters: &[Option<ExplicitLimits>], is_new_cluster: bool) -> Limits {
    Limits::from_fn(|limit| {
        let in_force = current.get(limit);
        // A new cluster has its first leader's limits. If those are below a default, an unset limit means the default.
        let if_unset = if is_new_cluster { in_force.max(Limits::default().get(limit)) } else { in_force };
        let wanted = voters.iter().map(|voter| match voter {
            Some(configured) => configured.get(&limit).copied().unwrap_or(if_unset),
            None => in_force,
        });
        wanted.max().unwrap_or(in_force)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Limit::{self, *};

    const NEW_CLUSTER: bool = true;
    const OLD_CLUSTER: bool = false;
    const UNKNOWN_VOTER: Option<ExplicitLimits> = None;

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
                ([set(10), UNKNOWN_VOTER], 50),
                ([set(10), set(50)], 50),
                ([set(10), set(20)], 20),
                ([UNKNOWN_VOTER, set(70)], 70),
            ] {
                let agreed = agreed_limits(&current, &voters, OLD_CLUSTER);
                assert_eq!(agreed.get(limit), expected, "{voters:?}");
                assert_eq!(agreed_limits(&agreed, &voters, OLD_CLUSTER), agreed, "the result is stable");
            }
        }
    }

    fn voter<const N: usize>(limits: [(Limit, u64); N], grace_ms: Option<u64>) -> Option<LimitSettings> {
        Some(LimitSettings { limits: limits.into(), grace_ms })
    }

    fn ttl(value: u64) -> Option<LimitSettings> {
        voter([(HistoryTtl, value)], None)
    }

    /// All values are 50, including the grace period. A `HistoryTtl` of 10 is requested at time 100, to fall at 150.
    fn falling() -> LimitSchedule {
        LimitSchedule::from_fn(|_| 50).with_voters(&[ttl(10)], 100)
    }

    #[test]
    fn each_history_limit_falls_after_the_grace_period_and_others_at_once() {
        for limit in [HistorySize, HistoryTtl, HistoryBytes] {
            let voters = [voter([(limit, 10), (RoomsPerUser, 10)], None)];
            let unlimited = LimitSchedule { grace_ms: 50, ..LimitSchedule::from_fn(|_| u64::MAX - 1) };
            let waiting = unlimited.with_voters(&voters, 100);
            assert_eq!(waiting.limits, Limits { rooms_per_user: 10, ..unlimited.limits });
            assert_eq!(waiting.with_voters(&voters, 149), waiting);
            let fallen = waiting.with_voters(&voters, 150);
            assert_eq!((fallen.limits.get(limit), fallen.pending), (10, None));
        }
    }

    #[test]
    fn one_voter_cancels_a_fall() {
        for voters in [[ttl(10), ttl(50)], [ttl(10), voter([], None)], [None, ttl(50)]] {
            assert_eq!(falling().with_voters(&voters, 999), LimitSchedule::from_fn(|_| 50), "{voters:?}");
        }
    }

    #[test]
    fn restarting_voter_neither_cancels_nor_applies_a_fall() {
        assert_eq!(falling().with_voters(&[ttl(5), None], 999), falling());
    }

    #[test]
    fn new_lower_value_restarts_the_grace_period_and_a_rise_does_not() {
        let with_size = |size| voter([(HistoryTtl, 10), (HistorySize, size)], None);
        for changed in [ttl(5), ttl(20), with_size(10)] {
            assert_eq!(falling().with_voters(&[changed], 149).deadline(), Some(149 + 50));
        }
        let risen = falling().with_voters(&[with_size(70)], 149);
        assert_eq!((risen.limits.history_size, risen.deadline()), (70, Some(150)));
    }

    #[test]
    fn longest_grace_period_applies_to_a_fall_in_the_same_deploy() {
        // Two voters lower `HistoryTtl` at time 100, and may configure a grace period in the same deploy.
        for (grace_before, voter_graces, deadline, grace_after) in [
            (0, [None, None], None, 0),
            (0, [None, Some(30)], Some(100 + 30), 30),
            (50, [None, None], Some(100 + 50), 50),
            (50, [Some(0), Some(0)], Some(100 + 50), 0),
            (50, [Some(0), Some(u64::MAX)], Some(u64::MAX), u64::MAX),
        ] {
            let current = LimitSchedule { grace_ms: grace_before, ..LimitSchedule::from_fn(|_| 50) };
            let next = current.with_voters(&voter_graces.map(|grace| voter([(HistoryTtl, 10)], grace)), 100);
            assert_eq!((next.deadline(), next.after_fall().grace_ms), (deadline, grace_after), "{voter_graces:?}");
        }
    }

    #[test]
    fn first_leader_alone_does_not_undercut_a_default() {
        let first = Limits { rooms_per_user: 10, ..Limits::default() };
        let low = given([(RoomsPerUser, 10)]);
        assert_eq!(agreed_limits(&first, &[low.clone(), given([])], NEW_CLUSTER), Limits::default());
        assert_eq!(
            agreed_limits(&first, &[low.clone(), low, UNKNOWN_VOTER], NEW_CLUSTER),
            first,
            "an unknown voter changes nothing"
        );
    }
}
