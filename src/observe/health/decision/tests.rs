//! Tests how each condition of a node affects its readiness and its clients.

use moim_raft::cluster::{divergence::Divergence, progress::SnapshotStage};
use serde_json::json;

use super::*;

const ISOLATION: Duration = Duration::from_secs(10);

fn healthy() -> Sample {
    let status = StoreStatus {
        node: 1,
        cluster: None,
        leader: Some(2),
        term: 1,
        committed: 0,
        applied: 0,
        voters: [1, 2, 3].into(),
        peers: Vec::new(),
        waiting: String::new(),
        elsewhere: String::new(),
        newcomer: None,
        entering: String::new(),
        learner: String::new(),
        started: true,
        silent_for: Some(Duration::ZERO),
        stuck_for: None,
        refused: None,
        clock_off_ms: None,
        clock_leap: None,
        log_bytes: 0,
        snapshot: 0,
        disk_full: None,
        disk_low: None,
        level: None,
        diverged: None,
    };
    Sample {
        status,
        progress: Progress::default(),
        has_yielded_address: false,
        uptime: Duration::ZERO,
        isolation: ISOLATION,
        is_serving: true,
        is_stopping: false,
        is_draining: false,
        drain_refuses_clients: false,
        is_catching_up: false,
        no_vote: None,
        withdrawal: None,
        full: None,
    }
}

/// Applies these comma-separated conditions to a healthy node.
fn sample_with(conditions: &str) -> Sample {
    let mut sample = healthy();
    let divergence_of = |node| Some(Divergence { index: 7, hashes: [].into(), wrong: [node].into() });
    let own_id = sample.status.node;
    for condition in conditions.split(", ") {
        let Sample { status, progress, .. } = &mut sample;
        match condition {
            "election" => status.silent_for = Some(Duration::from_millis(1200)),
            "short isolation" => sample.isolation = Duration::from_secs(1),
            "no leader" => status.silent_for = Some(READY_WITHOUT_LEADER_TIMEOUT),
            "no leader for long" => status.silent_for = Some(ISOLATION),
            "never a leader" => status.silent_for = None,
            "old process" => sample.uptime = ISOLATION,
            "drain" => sample.is_draining = true,
            "late drain" => {
                sample.is_draining = true;
                sample.drain_refuses_clients = true;
            }
            "stop" => sample.is_stopping = true,
            "no cluster" => status.waiting = "waits".to_owned(),
            "start" => sample.is_serving = false,
            "newcomer" => status.elsewhere = "another cluster".to_owned(),
            "yielded" => {
                status.elsewhere = "another cluster".to_owned();
                sample.has_yielded_address = true;
            }
            "catching up" => sample.is_catching_up = true,
            "snapshot" => progress.snapshot = Some(SnapshotStage::Installing),
            "lag" => status.committed = CAUGHT_UP_LAG_MAX + 1,
            "stuck" => status.stuck_for = Some(ISOLATION / 2),
            "stuck for long" => status.stuck_for = Some(ISOLATION),
            "slow cluster" => progress.is_cluster_slow = true,
            "slow disk" => {
                progress.stall =
                    serde_json::from_value(json!({ "cause": "Disk", "age": ISOLATION, "peers": [] })).unwrap()
            }
            "stalled" => progress.service = ServiceLevel::Withdraw,
            "stalled for long" => progress.service = ServiceLevel::Release,
            "flapping" => progress.cut_off_for = ISOLATION,
            "wrong clock" => status.clock_off_ms = Some(-CLOCK_SKEW_MAX_MS - 1),
            "diverged" => status.diverged = divergence_of(own_id),
            "another diverged" => status.diverged = divergence_of(own_id + 1),
            "full disk" => status.disk_full = Some("no space".to_owned()),
            "vote needed" => sample.no_vote = Some("a voter is down".to_owned()),
            "withdrawn" => sample.withdrawal = Some("no keys".to_owned()),
            "full" => sample.full = Some("no slots".to_owned()),
            _ => panic!("unknown condition {condition}"),
        }
    }
    sample
}

/// Each case lists the conditions, the resulting service with its cause, and the words of `/readyz`. "admit" means that
/// the node admits clients although it is not ready.
const CASES: &[(&str, &str, &str)] = &[
    ("election", "ready", ""),
    ("another diverged", "ready", ""),
    ("slow disk", "ready", ""),
    ("stuck for long, slow cluster", "ready", ""),
    ("drain", "admit", "draining"),
    ("vote needed", "admit", "no_vote"),
    ("withdrawn, full", "admit", "cannot_admit full"),
    ("late drain", "refuse draining", "draining"),
    ("drain, stop", "refuse stopping", "stopping draining"),
    ("drain, no leader", "refuse isolated", "draining isolated"),
    ("no cluster, start, never a leader", "refuse forming", "forming isolated"),
    ("start", "refuse starting", "starting"),
    ("newcomer", "refuse elsewhere", "elsewhere"),
    ("catching up", "refuse behind", "behind"),
    ("lag", "refuse behind", "behind"),
    ("snapshot, start", "refuse starting", "starting behind"),
    ("snapshot, no leader, stuck, lag, stalled for long", "release behind", "behind"),
    ("wrong clock", "refuse clock", "clock"),
    ("full disk", "refuse disk", "disk"),
    ("stuck, stalled", "refuse stuck", "stuck stalled"),
    ("stuck, stalled, slow disk", "refuse stalled", "stalled"),
    ("no leader for long", "release isolated", "isolated"),
    ("never a leader, old process", "release isolated", "isolated"),
    ("election, short isolation", "release isolated", "isolated"),
    ("stuck for long", "release stuck", "stuck"),
    ("stalled for long", "release stalled", "stalled"),
    ("flapping", "release stalled", "stalled"),
    ("diverged, slow cluster", "release diverged", "diverged"),
    ("yielded", "release elsewhere", "elsewhere"),
];

#[test]
fn each_condition_has_its_service_and_its_words() {
    for (conditions, expected_service, expected_words) in CASES {
        let HealthDecision { service, reasons } = decide(&sample_with(conditions));
        let service = match service {
            ClientService::Admit if reasons.is_empty() => "ready".to_owned(),
            ClientService::Admit => "admit".to_owned(),
            ClientService::Refuse(cause) => format!("refuse {}", cause.word()),
            ClientService::Release { cause, .. } => format!("release {}", cause.word()),
        };
        let words: Vec<_> = reasons.iter().map(|reason| reason.cause.word()).collect();
        assert_eq!((&*service, &*words.join(" ")), (*expected_service, *expected_words), "{conditions}");
    }
}

/// Released clients would otherwise come straight back.
#[test]
fn each_reason_to_release_clients_also_refuses_new_ones() {
    for (one, ..) in CASES {
        for (other, ..) in CASES {
            let sample = sample_with(&format!("{one}, {other}"));
            let releases = matches!(decide(&sample).service, ClientService::Release { .. });
            assert_eq!(releases, sample.release_reason().is_some(), "{one}, {other}");
        }
    }
}
