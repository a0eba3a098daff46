//! Tests the situations in which the definitions of "up" differ.

use super::*;
use crate::net::{Stall, StallCause};

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

fn ms(ms: u64) -> Option<Duration> {
    Some(Duration::from_millis(ms))
}

fn failing() -> Option<ProbedNode> {
    Some(ProbedNode { failing_since: Some(Instant::now()), ..ProbedNode::default() })
}

fn reporting(report: ProgressReport) -> Option<ProbedNode> {
    Some(ProbedNode { last_report: Some(report), ..ProbedNode::default() })
}

fn healthy() -> NodeLiveness {
    let connections = Liveness { heard: ms(50), gone: None };
    NodeLiveness { since_ack: ms(50), probe: reporting(ProgressReport::default()), connections }
}

fn killed(ago_ms: u64) -> NodeLiveness {
    let connections = Liveness { heard: ms(ago_ms + 50), gone: ms(ago_ms) };
    NodeLiveness { since_ack: ms(ago_ms + 50), connections, ..healthy() }
}

fn frozen(ago_ms: u64) -> NodeLiveness {
    NodeLiveness { since_ack: ms(ago_ms), probe: failing(), connections: Liveness { heard: ms(ago_ms), gone: None } }
}

fn stalled(has_released_clients: bool) -> NodeLiveness {
    let stall = Some(Stall { cause: StallCause::Disk, age: NODE_TIMEOUT, peers: Vec::new() });
    let probe = reporting(ProgressReport { stall, has_released_clients, ..ProgressReport::default() });
    NodeLiveness { probe, ..healthy() }
}

fn verdicts(node: &NodeLiveness) -> String {
    let all = [
        (node.is_proven_up(), "proven"),
        (node.is_presumed_up(), "presumed"),
        (node.can_take_over(), "successor"),
        (node.is_unreachable(), "unreachable"),
    ];
    all.iter().filter(|(holds, _)| *holds).map(|(_, name)| *name).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_definition_of_up_errs_on_its_own_safe_side() {
    assert_eq!(verdicts(&healthy()), "proven presumed successor");
    assert_eq!(verdicts(&NodeLiveness::default()), "presumed", "nothing is known yet");
    assert_eq!(verdicts(&NodeLiveness { since_ack: ms(9000), ..healthy() }), "presumed", "it receives a snapshot");
    assert_eq!(verdicts(&NodeLiveness { probe: failing(), ..healthy() }), "proven presumed successor");
    assert_eq!(verdicts(&killed(10)), "proven");
    assert_eq!(verdicts(&frozen(2000)), "unreachable");
    assert_eq!(verdicts(&stalled(false)), "successor", "`Leadership` judges a successor's stall");
}

#[test]
fn only_a_running_node_that_fails_probes_has_a_one_way_link() {
    assert!(NodeLiveness { probe: failing(), ..healthy() }.is_one_way());
    for node in [healthy(), frozen(2000), NodeLiveness { probe: failing(), ..killed(10) }] {
        assert!(!node.is_one_way(), "{node:?}");
    }
}

#[test]
fn a_killed_node_is_declared_down_sooner_than_a_frozen_one() {
    let fault = |node: NodeLiveness| node.fault(NODE_TIMEOUT, Duration::MAX);
    assert_eq!([fault(killed(500)), fault(killed(1000))], [None, Some("does not respond")]);
    assert_eq!([fault(frozen(2900)), fault(frozen(3000))], [None, Some("does not respond")]);
    assert_eq!([fault(stalled(false)), fault(stalled(true))], [None, Some("has stalled")]);
    assert_eq!(frozen(9000).fault(NODE_TIMEOUT, NODE_TIMEOUT / 2), None, "the leader or the incarnation is new");
}
