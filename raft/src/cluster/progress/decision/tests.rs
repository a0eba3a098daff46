//! Tests when a stalled node withdraws, releases its clients and recovers, by injecting faults into its samples.

use super::{ServiceLevel::*, *};

const LEADER: bool = true;
const FOLLOWER: bool = false;

const STEP: Duration = Duration::from_millis(100);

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
    for step in 1..=(time * 10.0) as u32 {
        let mut sample = healthy(leads);
        fault(&mut sample, STEP * step);
        let (next_history, decision) = decide(*history, &sample, STEP);
        *history = next_history;
        progress = decision;
    }
    progress
}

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

#[test]
fn a_hung_disk_is_named_then_the_node_withdraws_and_then_it_releases_its_clients() {
    let seen = [0.5, 2.0, 3.0, 5.0].map(|time| after(FOLLOWER, time, hung_disk));
    let disk = Some(StallCause::Disk);
    assert_eq!(
        seen.map(|progress| (progress.stall.map(|stall| stall.cause), progress.service)),
        [(None, Serve), (disk, Serve), (disk, Withdraw), (disk, Release)]
    );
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
    let all_wait = |sample: &mut Sample, age| {
        sample.ages.link = age;
        sample.others[0].ages.link = age;
    };
    assert_eq!(after(LEADER, 4.0, all_wait).service, Withdraw);
    let follower = after(FOLLOWER, 60.0, all_wait);
    assert_eq!((follower.service, follower.cut_off_for), (Serve, Duration::ZERO));
}

#[test]
fn a_leader_withdraws_if_a_majority_cannot_reach_it() {
    let unreachable_for = |count| {
        after(LEADER, 4.0, |sample, age| sample.others[..count].iter_mut().for_each(|other| other.ages.link = age))
    };
    assert_eq!(unreachable_for(1), Progress::default());
    let progress = unreachable_for(2);
    assert_eq!(progress.service, Withdraw);
    assert!(progress.stall.unwrap().to_string().contains("link to b and to c is stalled"));
}

#[test]
fn long_round_trips_and_slow_disks_do_not_count_as_a_stalled_link() {
    for latency in
        [Latency { round_trip: seconds(0.3), sync: seconds(0.0) }, Latency { round_trip: STEP, sync: seconds(0.9) }]
    {
        let progress = after(FOLLOWER, 60.0, |sample, _| {
            sample.latency = latency;
            sample.ages.link = seconds(3.0);
        });
        assert_eq!(progress, Progress::default());
    }
}

#[test]
fn a_backlog_of_a_few_seconds_disconnects_nobody() {
    assert_eq!(after(LEADER, 60.0, |sample, _| sample.ages.apply = seconds(8.0)).service, Serve);
    assert_eq!(after(LEADER, 15.0, |sample, age| sample.ages.apply = age).service, Release);
}

#[test]
fn a_slow_node_serves_again_when_the_quorum_needs_it() {
    let mut history = History::default();
    assert_eq!(run(&mut history, FOLLOWER, 5.0, |sample, _| sample.ages.sync = seconds(1.0)).service, Release);
    let one_is_down = |sample: &mut Sample, _| {
        sample.ages.sync = seconds(1.0);
        sample.others.pop();
    };
    assert_eq!(run(&mut history, FOLLOWER, 1.0, one_is_down).service, Release);
    assert_eq!(run(&mut history, FOLLOWER, 3.0, one_is_down).service, Serve);
}

#[test]
fn a_flapping_link_counts_as_one_fault() {
    let mut history = History::default();
    let rounds = [(); 3].map(|()| {
        let down = run(&mut history, FOLLOWER, 4.0, cut_off);
        (down.cut_off_for.as_secs(), run(&mut history, FOLLOWER, 2.0, no_fault).service)
    });
    assert_eq!(rounds, [(4, Serve), (10, Withdraw), (16, Withdraw)]);
}

#[test]
fn the_recovery_time_doubles_with_each_relapse_until_the_node_has_been_well_for_long() {
    let mut history = History::default();
    let recovery = |history: &mut History| {
        run(history, FOLLOWER, 5.0, hung_disk);
        (1..100).find(|_| run(history, FOLLOWER, 1.0, no_fault).service == Serve).unwrap()
    };
    assert_eq!([(); 6].map(|()| recovery(&mut history)), [4, 8, 16, 32, 64, 64]);
    run(&mut history, FOLLOWER, 60.0, no_fault);
    assert_eq!(recovery(&mut history), 4);
}

#[test]
fn a_leader_withdraws_even_if_a_follower_has_blamed_itself_first() {
    let progress = after(LEADER, 4.0, |sample, age| {
        sample.others.iter_mut().for_each(|other| other.ages.link = age);
        sample.others[0].is_degraded = true;
    });
    assert_eq!(progress.service, Withdraw);
}

#[test]
fn the_backlog_at_the_end_of_a_common_stall_disconnects_nobody() {
    let mut history = History::default();
    run(&mut history, FOLLOWER, 20.0, |sample, age| {
        sample.ages.link = age;
        sample.others[0].ages.link = age;
    });
    let backlog = |sample: &mut Sample, _| {
        sample.ages.link = seconds(20.0);
        sample.others[1].ages.link = seconds(20.0);
    };
    let progress = run(&mut history, FOLLOWER, 1.0, backlog);
    assert!(progress.is_cluster_slow && progress.cut_off_for.is_zero());
}
