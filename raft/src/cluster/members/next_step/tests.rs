//! Tests the leader's membership decisions. A *spare* is a learner that offers to take over a vote.

use super::*;

const DEAD_NODE_REPLACE_DELAY: Duration = Duration::from_secs(600);
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Voters 1 to 3, named n1 to n3, all up. Node 1 leads, and three voters are expected.
fn view_with_three_voters() -> MembershipView {
    let mut view = MembershipView {
        me: 1,
        voter_sets: vec![BTreeSet::from([1, 2, 3])],
        members: BTreeMap::new(),
        removed: BTreeSet::new(),
        forgotten: BTreeSet::new(),
        may_forget: true,
        node_timeout: NODE_TIMEOUT,
        expected_voters: Some(3),
        draining: None,
        replace_after: DEAD_NODE_REPLACE_DELAY,
    };
    for id in 1..=3 {
        view.add_member(id, &format!("n{id}"));
    }
    view
}

impl MembershipView {
    fn add_member(&mut self, id: NodeId, name: &str) {
        let member = MemberStatus {
            name: name.to_owned(),
            lag: Some(0),
            caught_up: true,
            up: true,
            silent_for: Duration::ZERO,
            down_for: Duration::ZERO,
            unreachable_for: Duration::ZERO,
            started: true,
            availability: None,
        };
        self.members.insert(id, member);
    }

    fn declare(&mut self, id: NodeId, availability: Availability) {
        self.members.get_mut(&id).unwrap().availability = Some(availability);
    }

    fn add_spare(&mut self, id: NodeId, name: &str) {
        self.add_member(id, name);
        self.declare(id, Availability::Spare);
    }

    fn set_down(&mut self, id: NodeId, silent: Duration) {
        let member = self.members.get_mut(&id).unwrap();
        member.up = false;
        member.silent_for = silent;
        member.down_for = silent;
    }

    fn remove_voter(&mut self, id: NodeId) {
        self.voter_sets[0].remove(&id);
        self.members.remove(&id);
    }
}

fn plan_removal(view: &MembershipView, node: NodeId) -> Result<Option<MembershipStep>, String> {
    plan_membership_change(view, &MembershipChange::Remove { node })
}

fn plan_promotion(view: &MembershipView, node: NodeId) -> Result<Option<MembershipStep>, String> {
    plan_membership_change(view, &MembershipChange::Promote { node })
}

#[track_caller]
fn assert_no_vote_reason_contains(view: &MembershipView, id: NodeId, text: &str) {
    let why = learner_no_vote_reason(view, id).unwrap();
    assert!(why.contains(text), "{why}");
}

fn plan_replacement(view: &MembershipView, old: NodeId, new: NodeId) -> Result<Option<MembershipStep>, String> {
    plan_membership_change(view, &MembershipChange::Replace { old, new })
}

#[test]
fn a_healthy_cluster_needs_no_membership_step() {
    let mut view = view_with_three_voters();
    assert_eq!(next_membership_step(&view), None);
    assert_eq!(learner_no_vote_reason(&view, 1), None);
    view.set_down(3, DEAD_NODE_REPLACE_DELAY * 2);
    assert_eq!(next_membership_step(&view), None, "only an operator may remove a dead voter");
    view.add_member(4, "n4");
    assert_eq!(next_membership_step(&view), None, "the cluster has the expected number of voters");
}

#[test]
fn a_learner_is_not_told_to_replace_a_voter_that_has_only_just_failed() {
    let mut view = view_with_three_voters();
    view.add_member(4, "n4");
    view.set_down(3, Duration::ZERO);
    assert_no_vote_reason_contains(&view, 4, "moim node promote n4");
}

#[test]
fn the_number_of_voters_that_formed_the_cluster_is_stored_first() {
    let mut view = MembershipView { expected_voters: None, ..view_with_three_voters() };
    view.add_member(4, "n4");
    assert_eq!(next_membership_step(&view), Some(MembershipStep::SetExpected(3)));
}

#[test]
fn a_joint_configuration_is_left_before_anything_else() {
    let mut view = MembershipView { expected_voters: None, ..view_with_three_voters() };
    view.add_member(4, "n4");
    view.voter_sets.push(BTreeSet::from([1, 2, 4]));
    assert_eq!(next_membership_step(&view), Some(MembershipStep::LeaveJoint));
    assert!(plan_removal(&view, 3).unwrap_err().contains("still being completed"));
}

fn view_with_vacancy() -> MembershipView {
    let mut view = view_with_three_voters();
    view.remove_voter(3);
    view.add_member(4, "n4");
    view.add_member(5, "n5");
    view
}

#[test]
fn a_vacancy_is_filled_by_the_first_learner_that_is_fit() {
    let view = view_with_vacancy();
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Promote(4)));

    type MakeUnfit = fn(MemberStatus) -> MemberStatus;
    let faults_and_reasons: [(MakeUnfit, &str); 5] = [
        (|member| MemberStatus { lag: Some(5000), caught_up: false, ..member }, "5000 entries are missing"),
        (|member| MemberStatus { lag: Some(0), caught_up: false, ..member }, "kept up for 3 s"),
        (
            |member| MemberStatus { up: false, silent_for: Duration::from_secs(3), ..member },
            "not been heard from for 3 s",
        ),
        (|member| MemberStatus { up: false, ..member }, "has stalled"),
        (|member| MemberStatus { started: false, ..member }, "not started"),
    ];
    for (make_unfit, why) in faults_and_reasons {
        let mut view = view.clone();
        let unfit = make_unfit(view.members[&4].clone());
        view.members.insert(4, unfit);
        assert_eq!(next_membership_step(&view), Some(MembershipStep::Promote(5)), "node 4 is skipped");
        assert_no_vote_reason_contains(&view, 4, why);
        assert!(plan_promotion(&view, 4).unwrap_err().contains(why));
    }
}

#[test]
fn only_an_operator_promotes_beyond_the_expected_number() {
    let mut view = view_with_vacancy();
    view.voter_sets[0].insert(4);
    assert_eq!(next_membership_step(&view), None, "the vacancy is filled");
    assert_no_vote_reason_contains(&view, 5, "3 were expected");
    assert_eq!(plan_promotion(&view, 5), Ok(Some(MembershipStep::Promote(5))));
    assert_eq!(plan_promotion(&view, 4), Ok(None), "already a voter");
    assert!(plan_promotion(&view, 9).is_err(), "not a member");
}

#[test]
fn a_learner_replaces_a_dead_voter_of_its_name_after_the_timeout_or_on_request() {
    let mut view = view_with_three_voters();
    view.add_member(9, "n3");
    assert_eq!(next_membership_step(&view), None);
    assert_no_vote_reason_contains(&view, 9, "a running voter is also named n3 (id 3)");
    assert!(plan_replacement(&view, 3, 9).unwrap_err().contains("stop one of the two"));

    view.set_down(3, DEAD_NODE_REPLACE_DELAY / 2);
    assert_eq!(next_membership_step(&view), None, "it may only be restarting");
    let why = learner_no_vote_reason(&view, 9).unwrap();
    assert!(why.contains("down for 600 s (now 300 s)") && why.contains("moim node replace n3"), "{why}");
    assert_eq!(plan_replacement(&view, 3, 9), Ok(Some(MembershipStep::Replace { old: 3, new: 9 })));
    assert!(plan_promotion(&view, 9).unwrap_err().contains("moim node replace n3"));

    view.set_down(3, DEAD_NODE_REPLACE_DELAY);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Replace { old: 3, new: 9 }));
    assert_eq!(learner_no_vote_reason(&view, 9).unwrap(), "it is being promoted to voter");

    view.members.get_mut(&9).unwrap().caught_up = false;
    assert_eq!(next_membership_step(&view), None, "the learner has fallen behind");
    assert!(plan_replacement(&view, 3, 9).unwrap_err().contains("kept up for 3 s"));
}

#[test]
fn a_learner_with_a_voters_name_is_not_promoted_alongside_it() {
    let mut view = MembershipView { expected_voters: Some(4), ..view_with_three_voters() };
    view.set_down(3, DEAD_NODE_REPLACE_DELAY / 2);
    view.add_member(9, "n3");
    assert_eq!(next_membership_step(&view), None);
    view.add_member(10, "n4");
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Promote(10)));
}

#[test]
fn a_node_name_is_free_when_no_live_node_has_it() {
    let mut view = view_with_three_voters();
    assert!(check_node_name_free(&view, 9, "n4").is_ok());
    assert!(check_node_name_free(&view, 3, "n3").is_ok(), "it is the node's own name");
    assert!(check_node_name_free(&view, 9, "n3").unwrap_err().contains("is already named n3 (id 3)"));
    view.set_down(3, NODE_UP_TIMEOUT - Duration::from_millis(100));
    assert!(check_node_name_free(&view, 9, "n3").is_err(), "a new leader has had no responses yet");
    view.set_down(3, NODE_UP_TIMEOUT);
    assert!(check_node_name_free(&view, 9, "n3").is_ok());
}

#[test]
fn a_dead_learner_is_removed_when_another_node_has_its_name() {
    let mut view = view_with_three_voters();
    view.add_member(9, "n4");
    view.set_down(9, DEAD_NODE_REPLACE_DELAY);
    assert_eq!(next_membership_step(&view), None, "it may come back");
    view.add_member(10, "n4");
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Remove(9)));
    assert_no_vote_reason_contains(&view, 10, "promote");
}

#[test]
fn a_removal_that_would_lose_the_quorum_is_refused() {
    let mut view = view_with_three_voters();
    assert_eq!(plan_removal(&view, 3), Ok(Some(MembershipStep::Remove(3))));
    view.set_down(3, Duration::from_secs(30));
    let why = plan_removal(&view, 2).unwrap_err();
    assert!(why.contains("without n2, 1 of 2 voters would be up, and 2 are needed"), "{why}");
    assert!(plan_removal(&view, 1).is_err(), "the quorum needs the leader too");
    assert_eq!(plan_removal(&view, 3), Ok(Some(MembershipStep::Remove(3))), "the dead one may go");
}

#[test]
fn the_only_voter_cannot_be_removed() {
    let mut view = view_with_three_voters();
    view.remove_voter(3);
    view.remove_voter(2);
    assert!(plan_removal(&view, 1).unwrap_err().contains("only voter"));
}

#[test]
fn removing_a_non_member_succeeds_only_if_it_was_removed_before() {
    let mut view = view_with_three_voters();
    view.remove_voter(3);
    assert!(plan_removal(&view, 3).unwrap_err().contains("no such node"));
    view.removed.insert(3);
    assert_eq!(plan_removal(&view, 3), Ok(None));
}

#[test]
fn a_removal_that_needs_a_draining_node_for_the_quorum_is_refused() {
    let view = MembershipView { draining: Some(3), ..view_with_three_voters() };
    let why = plan_removal(&view, 2).unwrap_err();
    assert!(why.contains("without n2, n3 would be needed") && why.contains("moim undrain n3"), "{why}");
    assert_eq!(plan_removal(&view, 3), Ok(Some(MembershipStep::Remove(3))), "its clients were moved away first");
}

/// A voter was started before its disk was mounted, joined as a new node, and was then started on its disk.
#[test]
fn an_orphaned_learner_is_removed_when_its_voter_is_back() {
    let mut view = view_with_three_voters();
    view.add_member(9, "n3");
    view.set_down(9, DEAD_NODE_TIMEOUT - Duration::from_secs(1));
    assert_eq!(next_membership_step(&view), None, "it may only be slow");
    view.set_down(9, DEAD_NODE_TIMEOUT);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Remove(9)));
    view.set_down(3, DEAD_NODE_TIMEOUT);
    assert_eq!(next_membership_step(&view), None, "the voter is down too");
}

#[test]
fn a_leader_transfers_leadership_before_its_own_removal() {
    let mut view = view_with_three_voters();
    assert_eq!(plan_removal(&view, 1), Ok(Some(MembershipStep::TransferLeadership)));
    view.add_member(4, "n4");
    assert_eq!(plan_replacement(&view, 1, 4), Ok(Some(MembershipStep::TransferLeadership)));
    view.removed.insert(1);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::TransferLeadership));
}

#[test]
fn a_removal_that_was_decided_is_finished_by_whoever_leads() {
    let mut view = view_with_three_voters();
    view.removed.insert(3);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Remove(3)));
    assert_eq!(learner_no_vote_reason(&view, 3).unwrap(), "it is being removed");

    view.add_member(9, "n3");
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Replace { old: 3, new: 9 }), "a namesake takes over");
    view.removed.insert(9);
    assert_eq!(
        next_membership_step(&view),
        Some(MembershipStep::Remove(3)),
        "the learner that would replace it is removed too"
    );
}

#[test]
fn a_decided_removal_waits_while_the_quorum_needs_the_voter() {
    let mut view = view_with_three_voters();
    view.add_member(9, "n3");
    view.removed.extend([3, 9]);
    view.set_down(2, DEAD_NODE_REPLACE_DELAY);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Remove(9)), "only the learner can go");
}

#[test]
fn a_removed_voter_is_replaced_by_any_learner_if_its_namesake_cannot_vote_yet() {
    let mut view = view_with_three_voters();
    view.removed.insert(3);
    view.set_down(2, DEAD_NODE_REPLACE_DELAY);
    view.add_member(9, "n3");
    view.members.get_mut(&9).unwrap().started = false;
    view.add_member(10, "n10");
    assert_eq!(
        next_membership_step(&view),
        Some(MembershipStep::Replace { old: 3, new: 10 }),
        "removing n3 first would leave only one of two voters up"
    );
}

#[test]
fn down_voters_are_swapped_first_and_the_leader_last() {
    let mut view = view_with_three_voters();
    view.add_spare(4, "n4");
    assert_eq!(next_membership_step(&view), None);
    view.declare(1, Availability::Leaving);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::TransferLeadership), "only the leader is leaving");
    view.declare(2, Availability::Leaving);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Swap { old: 2, new: 4 }));
    view.set_down(3, NODE_TIMEOUT / 2);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Swap { old: 2, new: 4 }), "n3 may come back");
    view.set_down(3, NODE_TIMEOUT);
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Swap { old: 3, new: 4 }));
    view.set_down(2, Duration::ZERO);
    assert_eq!(next_membership_step(&view), None, "there is no majority");
}

#[test]
fn only_a_healthy_spare_takes_a_vote() {
    let step_with = |change: fn(&mut MemberStatus)| {
        let mut view = view_with_three_voters();
        view.declare(2, Availability::Leaving);
        view.add_spare(4, "n4");
        change(view.members.get_mut(&4).unwrap());
        next_membership_step(&view)
    };
    let swap = Some(MembershipStep::Swap { old: 2, new: 4 });
    assert_eq!(step_with(|spare| spare.caught_up = false), swap, "a spare has already shown that it keeps up");
    assert_eq!(step_with(|spare| spare.name = "n2".to_owned()), swap, "it has the outgoing voter's name");
    assert_eq!(step_with(|spare| spare.name = "n3".to_owned()), None, "two voters would share a name");
    assert_eq!(step_with(|spare| spare.availability = None), None);
    assert_eq!(step_with(|spare| spare.availability = Some(Availability::Unfit)), None);
    assert_eq!(step_with(|spare| spare.availability = Some(Availability::Leaving)), None);
    assert_eq!(step_with(|spare| spare.up = false), None);
    assert_eq!(step_with(|spare| spare.started = false), None);
    assert_eq!(step_with(|spare| spare.lag = Some(CAUGHT_UP_LAG_MAX)), None);
}

#[test]
fn vacancy_is_not_filled_by_a_node_that_is_leaving_or_unfit() {
    for (availability, step) in [
        (Availability::Leaving, None),
        (Availability::Unfit, None),
        (Availability::Spare, Some(MembershipStep::Promote(4))),
    ] {
        let mut view = view_with_three_voters();
        view.remove_voter(3);
        view.add_member(4, "n4");
        view.declare(4, availability);
        assert_eq!(next_membership_step(&view), step);
    }
}

#[test]
fn a_learner_is_told_to_replace_a_voter_that_is_down_for_the_node_timeout() {
    let mut view = view_with_three_voters();
    view.add_member(4, "n4");
    view.set_down(3, NODE_TIMEOUT);
    assert_no_vote_reason_contains(&view, 4, "\"moim node replace n3 --by n4\"");
    assert_eq!(plan_replacement(&view, 3, 4), Ok(Some(MembershipStep::Replace { old: 3, new: 4 })));
}

#[test]
fn only_an_unreachable_learner_is_forgotten() {
    let mut view = view_with_three_voters();
    view.add_member(4, "n4");
    for id in [3, 4] {
        view.set_down(id, DEAD_NODE_REPLACE_DELAY);
    }
    assert_eq!(next_membership_step(&view), None, "it responds to probes, as during a long snapshot");
    for id in [3, 4] {
        view.members.get_mut(&id).unwrap().unreachable_for = DEAD_NODE_REPLACE_DELAY;
    }
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Forget(4)), "the voter n3 is not forgotten");
    assert_eq!(next_membership_step(&MembershipView { may_forget: false, ..view.clone() }), None);

    view.members.remove(&4);
    view.forgotten.insert(4);
    assert_eq!(plan_removal(&view, 4), Ok(Some(MembershipStep::Remove(4))), "an operator can still bar its return");
}

/// Node 3 is the spare that now votes, and node 4 the former voter. A forgotten node may return, unlike a removed one.
#[test]
fn former_voter_whose_name_a_spare_has_taken_is_forgotten_and_not_removed() {
    let mut view = view_with_three_voters();
    view.declare(3, Availability::Spare);
    view.add_member(4, "n3");
    view.set_down(4, DEAD_NODE_TIMEOUT);
    assert_eq!(next_membership_step(&view), None, "node 4 is not removed as an orphaned learner");
    view.members.get_mut(&4).unwrap().unreachable_for = DEAD_NODE_TIMEOUT;
    assert_eq!(next_membership_step(&view), Some(MembershipStep::Forget(4)));
}
