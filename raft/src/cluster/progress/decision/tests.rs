//! Tests when a stalled node withdraws, releases its clients and recovers, by injecting faults into its samples.

use super::{ServiceLevel::*, *};

const LEADER: bool = true;
const FOLLOWER: bool = false;

const STEP: Duration = Duration::from_millis(100);
const STEPS_PER_SECOND: f64 = 10.0;

/// Indexes into `Sample::others`.
const NODE_B: usize = 0;
const NODE_C: usize = 1;

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// A healthy node next to voters `b` and `c`. If it does not lead, `b` does.
fn healthy(leads: bool) -> Sample {
    let other = |name: &str, leads| OtherVoter { name: name.to_owned(), leads, ..OtherVoter::default() };
    let others = vec![other("b", !leads), other("c", false)];
    Sample { leads, has_contact: true, awaited: vec!["b".to_owned()], voters: 3, others, ..Sample::default() }
}

/// Simulates `time` seconds and returns the last decision. `fault` alters each sample, given the time elapsed.
fn run(history: &mut History, leads: bool, time: f64, fault: impl Fn(&mut Sample, Duration)) -> Progress {
    let mut progress = Progress::default();
    for step in 1..=(time * STEPS_PER_SECOND) as u32 {
        let mut sample = healthy(leads);
        fault(&mut sample, STEP * step);
        let (next_history, decision) = decide(*history, &sample, STEP);
        *history = next_history;
        progress = decision;
    }
    progress
}

/// Like [`run`], for a node that has never stalled before.
fn after(leads: bool, time: f64, fault: impl Fn(&mut Sample, Duration)) -> Progress {
    run(&mut History::default(), leads, time, fault)
}

fn no_fault(_: &mut Sample, _: Duration) {}

fn hung_disk(sample: &mut Sample, age: Duration) {
    sample.ages.sync = age;
    sample.ages.link = age;
}

fn cut_off(sample: &mut Sample, age: Duration) {
    sample.ages.link = age;
    sample.has_contact = false;
    sample.others.clear();
}

fn node_and_b_wait_for_commits(sample: &mut Sample, age: Duration) {
    sample.ages.link = age;
    sample.others[NODE_B].ages.link = age;
}

#[test]
fn a_hung_disk_is_named_then_the_node_withdraws_and_then_it_releases_its_clients() {
    let cause_and_service_at = |time| {
        let progress = after(FOLLOWER, time, hung_disk);
        (progress.stall.map(|stall| stall.cause), progress.service)
    };
    let disk = Some(StallCause::Disk);
    assert_eq!(cause_and_service_at(0.5), (None, Serve));
    assert_eq!(cause_and_service_at(2.0), (disk, Serve), "a stall begins at 1 s");
    assert_eq!(cause_and_service_at(3.0), (disk, Withdraw), "the node withdraws 1.5 s into the stall");
    assert_eq!(cause_and_service_at(5.0), (disk, Release), "it releases its clients 3.5 s into the stall");
}

#[test]
fn equally_slow_nodes_keep_their_clients_and_their_leader() {
    for leads in [FOLLOWER, LEADER] {
        let progress = after(leads, 60.0, |sample, age| {
            hung_disk(sample, age);
            sample.latency.sync = age.saturating_sub(seconds(1.0));
            sample.others.iter_mut().for_each(|other| other.ages.sync = sample.latency.sync);
        });
        assert!(progress.stall.is_some() && progress.is_cluster_slow);
        assert_eq!((progress.service, progress.cut_off_for), (Serve, Duration::ZERO));
    }
}

#[test]
fn a_leader_that_commits_nothing_withdraws_and_its_followers_do_not() {
    assert_eq!(after(LEADER, 4.0, node_and_b_wait_for_commits).service, Withdraw);
    let follower = after(FOLLOWER, 60.0, node_and_b_wait_for_commits);
    assert_eq!((follower.service, follower.cut_off_for), (Serve, Duration::ZERO));
}

#[test]
fn a_leader_withdraws_if_a_majority_cannot_reach_it() {
    let unreachable_by = |count| {
        after(LEADER, 4.0, |sample, age| sample.others[..count].iter_mut().for_each(|other| other.ages.link = age))
    };
    assert_eq!(unreachable_by(1), Progress::default());
    let progress = unreachable_by(2);
    assert_eq!(progress.service, Withdraw);
    assert!(progress.stall.unwrap().to_string().contains("link to b and to c is stalled"));
}

#[test]
fn long_round_trips_and_slow_disks_do_not_count_as_a_stalled_link() {
    let long_round_trip = Latency { round_trip: seconds(0.3), sync: seconds(0.0) };
    let slow_disk = Latency { round_trip: seconds(0.1), sync: seconds(0.9) };
    for latency in [long_round_trip, slow_disk] {
        let progress = after(FOLLOWER, 60.0, |sample, _| {
            sample.latency = latency;
            sample.ages.link = seconds(3.0);
        });
        assert_eq!(progress, Progress::default(), "the limit is 2 s plus four times the latency");
    }
}

#[test]
fn a_backlog_of_a_few_seconds_disconnects_nobody() {
    assert_eq!(
        after(LEADER, 60.0, |sample, _| sample.ages.apply = seconds(8.0)).service,
        Serve,
        "apply stalls at 10 s"
    );
    let hung_apply = |sample: &mut Sample, age| sample.ages.apply = age;
    assert_eq!(after(LEADER, 15.0, hung_apply).service, Release, "a backlog that keeps growing is a stall");
}

#[test]
fn a_slow_node_serves_again_when_the_quorum_needs_it() {
    let mut history = History::default();
    assert_eq!(run(&mut history, FOLLOWER, 5.0, |sample, _| sample.ages.sync = seconds(1.0)).service, Release);
    let one_is_down = |sample: &mut Sample, _| {
        sample.ages.sync = seconds(1.0);
        sample.others.pop();
    };
    assert_eq!(run(&mut history, FOLLOWER, 1.0, one_is_down).service, Release, "it may only be an election");
    assert_eq!(run(&mut history, FOLLOWER, 3.0, one_is_down).service, Serve);
}

#[test]
fn a_flapping_link_counts_as_one_fault() {
    let mut history = History::default();
    // Each round is a 4 s outage and a 2 s recovery. `cut_off_for` counts from the start of the first outage. The
    // second outage shows that the link is flapping.
    for (round, service_in_recovery) in [(0, Serve), (1, Withdraw), (2, Withdraw)] {
        let outage = run(&mut history, FOLLOWER, 4.0, cut_off);
        assert_eq!(outage.cut_off_for.as_secs(), round * (4 + 2) + 4);
        assert_eq!(run(&mut history, FOLLOWER, 2.0, no_fault).service, service_in_recovery);
    }
}

#[test]
fn the_recovery_time_doubles_with_each_relapse_until_the_node_has_been_well_for_long() {
    let mut history = History::default();
    let seconds_to_recover = |history: &mut History| {
        run(history, FOLLOWER, 5.0, hung_disk);
        (1..100).find(|_| run(history, FOLLOWER, 1.0, no_fault).service == Serve).unwrap()
    };
    for expected in [4, 8, 16, 32, 64, 64] {
        assert_eq!(seconds_to_recover(&mut history), expected);
    }
    run(&mut history, FOLLOWER, 60.0, no_fault);
    assert_eq!(seconds_to_recover(&mut history), 4, "64 s and 60 s without a stall exceed the 120 s relapse window");
}

#[test]
fn a_leader_withdraws_even_if_a_follower_has_blamed_itself_first() {
    let progress = after(LEADER, 4.0, |sample, age| {
        sample.others.iter_mut().for_each(|other| other.ages.link = age);
        sample.others[NODE_B].is_degraded = true;
    });
    assert_eq!(progress.service, Withdraw);
}

#[test]
fn the_backlog_at_the_end_of_a_common_stall_disconnects_nobody() {
    let mut history = History::default();
    run(&mut history, FOLLOWER, 20.0, node_and_b_wait_for_commits);
    // The leader `b` has recovered, but both followers still have entries from the start of the stall.
    let followers_have_backlog = |sample: &mut Sample, _| {
        sample.ages.link = seconds(20.0);
        sample.others[NODE_C].ages.link = seconds(20.0);
    };
    let progress = run(&mut history, FOLLOWER, 1.0, followers_have_backlog);
    assert!(progress.is_cluster_slow && progress.cut_off_for.is_zero());
}

#[test]
fn a_lost_quorum_is_not_blamed_on_the_link() {
    let lost_quorum = |sample: &mut Sample, age| {
        cut_off(sample, age);
        sample.is_quorum_lost = true;
    };
    for leads in [LEADER, FOLLOWER] {
        assert!(after(leads, 5.0, cut_off).stall.is_some());
        assert_eq!(after(leads, 5.0, lost_quorum), Progress::default());
    }
}
