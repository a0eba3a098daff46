//! Tests when a stopping node may exit and when a new one is ready. Nodes 1 to 3 vote, and node 4 is a learner. A
//! `Spare` is a learner that can take over a vote, and an `Unfit` one will once it is healthy.

use super::{Availability::*, *};

const TAKES_VOTES: bool = true;
const TAKES_NO_VOTES: bool = false;

fn view_of(me: NodeId) -> LocalView {
    let voters = BTreeSet::from([1, 2, 3]);
    let mut view = LocalView {
        me,
        committed_voters: voters.clone(),
        voters,
        is_changing: false,
        can_move_votes: true,
        members: BTreeMap::new(),
    };
    for id in [1, 2, 3, me] {
        view.add_healthy_member(id);
    }
    view
}

impl LocalView {
    fn add_healthy_member(&mut self, id: NodeId) {
        let member = LocalMember {
            name: format!("n{id}"),
            is_reachable: true,
            is_up: true,
            started: true,
            availability: None,
            can_move_votes: true,
        };
        self.members.insert(id, member);
    }

    fn member(&mut self, id: NodeId) -> &mut LocalMember {
        self.members.get_mut(&id).unwrap()
    }

    fn kill(&mut self, id: NodeId) {
        let member = self.member(id);
        member.is_reachable = false;
        member.is_up = false;
    }
}

#[test]
fn voter_waits_for_a_spare_until_its_demotion_is_committed() {
    let mut view = view_of(1);
    view.add_healthy_member(4);
    assert_eq!(view.reason_to_stay(), None, "the learner takes no votes");
    view.member(4).availability = Some(Spare);
    view.kill(4);
    assert_eq!(view.reason_to_stay(), Some(ReasonToStay::Spare), "only the leader declares a spare down");
    assert_eq!(LocalView { can_move_votes: false, ..view.clone() }.reason_to_stay(), None);

    view.voters = [2, 3, 4].into();
    view.is_changing = true;
    assert_eq!(view.reason_to_stay(), Some(ReasonToStay::UnfinishedChange));
    view.committed_voters = view.voters.clone();
    assert_eq!(view.reason_to_stay(), None, "the demotion is committed");
}

#[test]
fn only_a_voter_that_the_quorum_needs_waits_for_a_new_node() {
    let mut view = view_of(1);
    view.add_healthy_member(4);
    view.member(4).started = false;
    assert_eq!(view.reason_to_stay(), None, "n2 and n3 are a quorum");
    view.member(2).availability = Some(Leaving);
    assert_eq!(view.reason_to_stay(), Some(ReasonToStay::LearnerCatchingUp), "n4 may turn out to be a spare");
    view.member(4).started = true;
    assert_eq!(view.reason_to_stay(), None, "it has started, and takes no votes");
    view.member(4).availability = Some(Unfit);
    assert_eq!(view.reason_to_stay(), Some(ReasonToStay::LearnerCatchingUp));
    view.member(4).started = false;
    view.kill(4);
    assert_eq!(view.reason_to_stay(), None, "no learner is left to wait for");
}

#[test]
fn leaving_voters_count_as_missing() {
    let mut view = view_of(1);
    assert!(view.voters_missing_for_stop().is_empty());
    view.member(3).availability = Some(Leaving);
    assert_eq!(view.voters_missing_for_stop(), ["n3"]);
    view.kill(2);
    assert_eq!(view.voters_missing_for_stop(), ["n2", "n3"]);
    view.me = 4;
    assert!(view.voters_missing_for_stop().is_empty(), "a learner has no vote to lose");
}

#[test]
fn node_that_takes_votes_is_ready_when_it_covers_the_next_stop() {
    let reason_with = |change: fn(&mut LocalView)| {
        let mut view = view_of(4);
        view.member(4).availability = Some(Spare);
        change(&mut view);
        view.unready_reason(TAKES_VOTES).unwrap_or_default()
    };
    assert_eq!(reason_with(|_| {}), "", "ready as a spare");
    assert_eq!(reason_with(|view| view.voters = [1, 2, 4].into()), "", "ready as a voter");
    assert!(reason_with(|view| view.voters = [1, 4].into()).contains("needs 3 voters, and the cluster has 2"));
    assert!(reason_with(|view| view.is_changing = true).contains("under way"));
    assert!(reason_with(|view| view.member(4).availability = Some(Unfit)).contains("once it is healthy"));
    assert!(reason_with(|view| view.member(2).availability = Some(Leaving)).contains("n2 is down or stopping"));
    assert!(reason_with(|view| view.kill(3)).contains("n3 is down or stopping"));
    let beside_older_version = |view: &mut LocalView| {
        view.can_move_votes = false;
        view.member(2).can_move_votes = false;
    };
    assert!(reason_with(beside_older_version).ends_with("upgrade or remove n2"));
}

#[test]
fn learner_that_takes_no_votes_is_ready_when_the_next_voter_may_be_stopped() {
    let reason = |view: &LocalView| view.unready_reason(TAKES_NO_VOTES);
    let mut view = view_of(4);
    assert_eq!(reason(&view), None);
    view.kill(2);
    assert!(reason(&view).unwrap().ends_with("\"moim node replace n2 --by n4\""));
    assert_eq!(reason(&LocalView { me: 1, ..view.clone() }), None, "a voter stays ready");
}

#[test]
fn learner_with_a_voters_name_is_not_ready_until_it_has_replaced_that_voter() {
    let mut view = view_of(4);
    view.member(4).name = "n3".to_owned();
    let reason = view.unready_reason(TAKES_NO_VOTES).unwrap();
    assert!(reason.ends_with("\"moim node replace n3\""), "the old n3 may only seem to be up");
}

#[test]
fn learner_counts_as_a_spare_once_it_covers_the_next_stop() {
    let mut view = view_of(4);
    assert_eq!(view.role(), Role::Learner);
    view.member(4).availability = Some(Spare);
    assert_eq!(view.role(), Role::Spare);
    view.kill(3);
    assert_eq!(view.role(), Role::Learner, "it has to replace n3 first");
    view.voters = [1, 2, 3, 4].into();
    view.is_changing = true;
    assert_eq!(view.role(), Role::Learner, "the swap is not committed");
    view.committed_voters = view.voters.clone();
    assert_eq!(view.role(), Role::Voter);
}

#[test]
fn only_a_learner_that_has_voted_is_a_former_voter() {
    assert!(view_of(4).is_former_voter(Role::Voter));
    assert!(!view_of(4).is_former_voter(Role::Spare));
    assert!(!view_of(1).is_former_voter(Role::Voter), "it still votes");
    assert!(!LocalView { me: 5, ..view_of(1) }.is_former_voter(Role::Voter), "it is not a member");
}

#[test]
fn spare_must_reach_only_the_voters_that_stay() {
    let mut view = view_of(4);
    view.member(2).is_reachable = false;
    assert!(!view.reaches_live_voters());
    view.member(2).started = false;
    assert!(view.reaches_live_voters(), "n2 was declared down");
}
