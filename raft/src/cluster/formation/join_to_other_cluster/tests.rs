//! Runs the golden scripts in `raft/tests/scripts/join`, which specify how a node reacts to a foreign `--join`.
//!
//! | command | |
//! | --- | --- |
//! | `poll LISTENER… [refused_by=CLUSTER] [majority=true] [times=N]` | polls, and prints the last decision |
//! | `restart` | the node forgets all but its stored mark, which says that it has served clients |
//! | `grow` | the node is no longer alone |
//! | `predecessor CLUSTER` | the node started from that cluster's data |

use std::{error::Error, iter};

use goldenscript::{Command, Context};

use super::*;
use crate::{
    net::{Lane, REFUSAL_HAS_MAJORITY_SUFFIX, RemoteNode, connect::handshake::ListenerAtAddress},
    raft::NodeId,
    script_arguments::{positional_arguments, take_parsed},
    script_directory::run_golden_scripts,
};

type ScriptResult<T> = Result<T, Box<dyn Error>>;

const OWN_ID: NodeId = 1;

struct JoinRunner {
    history: History,
    has_mark: bool,
    is_alone: bool,
    predecessors: Vec<ClusterId>,
}

fn listener(word: &str) -> ScriptResult<ListenerAtAddress> {
    let node = |node| RemoteNode { node, name: word.to_owned(), cluster: None, lane: Lane::Call, process: None };
    Ok(match word {
        "self" => ListenerAtAddress::Node(node(OWN_ID)),
        "node" => ListenerAtAddress::Node(node(OWN_ID + 1)),
        "silent" => ListenerAtAddress::Silent,
        "nobody" => ListenerAtAddress::Nobody,
        "unreachable" => ListenerAtAddress::Unreachable,
        "unresolved" => ListenerAtAddress::Unresolved,
        _ => return Err(format!("unknown listener {word}").into()),
    })
}

fn describe(Decision { status, logs_refusals, marks_served_clients, polls_again }: Decision) -> String {
    let effects = [
        (status.gives_way.is_empty(), "ready"),
        (!status.gives_way.is_empty(), "not ready"),
        (!status.warning.is_empty(), "warns of a newcomer"),
        (logs_refusals, "logs the refusal"),
        (marks_served_clients, "stores that it has served"),
        (!polls_again, "stops polling"),
    ];
    effects.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text).collect::<Vec<_>>().join(", ")
}

impl JoinRunner {
    fn poll(&mut self, command: &Command) -> ScriptResult<String> {
        let mut args = command.consume_args();
        let suffix = if take_parsed(&mut args, "majority")? == Some(true) { REFUSAL_HAS_MAJORITY_SUFFIX } else { "" };
        let refusal = args.take_key("refused_by").map(|cluster| format!("b is in {cluster}{suffix}"));
        let times = take_parsed(&mut args, "times")?.unwrap_or(1);
        let listeners = iter::from_fn(|| args.next_pos()).collect::<Vec<_>>();
        args.reject_next()?;
        let mut output = String::new();
        for _ in 0..times {
            let own = OwnClusterFacts { is_alone: self.is_alone, predecessors: self.predecessors.clone() };
            let refusals = refusal.iter().cloned().collect();
            let mut sample = Sample { node: OWN_ID, cluster: "own", own, refusals, listeners: Vec::new() };
            if self.history.needs_listeners(&sample) {
                sample.listeners = listeners.iter().copied().map(listener).collect::<ScriptResult<_>>()?;
            }
            let (history, decision) = decide(self.history, &sample);
            self.history = history;
            self.has_mark |= decision.marks_served_clients;
            output = describe(decision);
        }
        Ok(output)
    }
}

impl goldenscript::Runner for JoinRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> ScriptResult<String> {
        match (command.name.as_str(), &positional_arguments(command)[..]) {
            ("poll", _) => return self.poll(command),
            ("restart", []) => self.history = History::new(self.has_mark),
            ("grow", []) => self.is_alone = false,
            ("predecessor", [cluster]) => self.predecessors.push(cluster.to_string()),
            _ => return Err(format!("unknown command {command:?}").into()),
        }
        Ok(String::new())
    }
}

#[test]
fn join_check_matches_the_golden_scripts() {
    let has_mark = false;
    let runner = || JoinRunner { history: History::new(has_mark), has_mark, is_alone: true, predecessors: Vec::new() };
    run_golden_scripts("join", runner);
}

#[test]
fn only_a_possible_newcomer_waits_and_only_for_its_refusals() {
    let awaited_steps = |history: History, own: &OwnClusterFacts| -> Vec<Step> {
        let steps = [Step::Probe, Step::IdentifyListeners, Step::Decide, Step::Sleep, Step::Stop];
        steps.into_iter().filter(|step| !history.allows_start_before(*step, own)).collect()
    };
    let never_served = History::new(false);
    let has_served = History::new(true);
    let alone = OwnClusterFacts { is_alone: true, predecessors: Vec::new() };
    let with_peers = OwnClusterFacts { is_alone: false, predecessors: Vec::new() };
    assert!(matches!(awaited_steps(never_served, &alone)[..], [Step::Probe, Step::Decide]));
    assert!(awaited_steps(has_served, &alone).is_empty());
    assert!(awaited_steps(never_served, &with_peers).is_empty());
}

#[test]
fn majority_suffix_keeps_the_words_that_released_nodes_match() {
    assert_eq!(REFUSAL_HAS_MAJORITY_SUFFIX, "; that one has its majority");
}
