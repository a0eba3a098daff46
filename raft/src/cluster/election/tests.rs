//! Runs the golden scripts in `raft/tests/scripts/election`, and random faults, against a simulated cluster.
//!
//! Times are in milliseconds. `NODES` is a word with one letter for each node, such as `bcd`.
//!
//! | command | |
//! | --- | --- |
//! | `cluster SIZE` | a new cluster, which `a` leads in term 1 |
//! | `voters NODES [NODES]` | the voters; two sets are a joint configuration |
//! | `kill`, `start`, `pause`, `resume NODES` | what happens to their processes |
//! | `cut NODES NODES` | packets between the two groups are lost |
//! | `drop FROM TO`, `delay FROM TO TIME` | packets in one direction are lost or slow |
//! | `disconnect FROM TO` | a connection closes |
//! | `firewall NODES NODES` | connections close, and new ones are refused |
//! | `heal` | all links work again |
//! | `sync NODES TIME` | how long their disk syncs take |
//! | `measure` | the nodes learn the current round trips and sync times |
//! | `append NODES` | their logs get one more entry |
//! | `random NODES [PERCENT]` | pins the random part of their election timeouts, or unpins it |
//! | `unfit NODES clock\|diverged` | they must not lead |
//! | `run TIME` | prints what the nodes do, and then their roles |

mod simulation;

use std::{error::Error, fmt::Write, time::Duration};

use goldenscript::{Command, Context};

use self::simulation::{Cluster, Link, Node, name};
use crate::{
    cluster::leadership::UnfitToLead, raft::NodeId, script_arguments::positional_arguments,
    script_directory::run_golden_scripts, seeded_rng::FaultRng,
};

type ScriptResult<T> = Result<T, Box<dyn Error>>;

const SCRIPT_SEED: u64 = 1;

fn ids(names: &str) -> impl Iterator<Item = NodeId> {
    names.bytes().map(|name| NodeId::from(name - b'a'))
}

fn pairs(from: &str, to: &str) -> Vec<(NodeId, NodeId)> {
    let all = ids(from).flat_map(|sender| ids(to).map(move |receiver| (sender, receiver)));
    all.filter(|(sender, receiver)| sender != receiver).collect()
}

fn millis(text: &str) -> ScriptResult<Duration> {
    Ok(Duration::from_millis(text.parse()?))
}

impl goldenscript::Runner for Cluster {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> ScriptResult<String> {
        let words = positional_arguments(command);
        self.execute(&command.name, &words)
    }
}

impl Cluster {
    fn execute(&mut self, command: &str, words: &[&str]) -> ScriptResult<String> {
        match (command, words) {
            ("cluster", [size]) => *self = Self::new(size.parse()?, SCRIPT_SEED),
            ("voters", sets) => self.voter_sets = sets.iter().map(|set| ids(set).collect()).collect(),
            ("cut", [one, other]) => {
                self.set_links(one, other, Link::Drops);
                self.set_links(other, one, Link::Drops);
            }
            ("drop", [from, to]) => self.set_links(from, to, Link::Drops),
            ("delay", [from, to, time]) => self.set_links(from, to, Link::Delays(millis(time)?)),
            ("disconnect", [from, to]) => pairs(from, to).into_iter().for_each(|(from, to)| self.disconnect(from, to)),
            ("firewall", [one, other]) => {
                for (from, to) in [(one, other), (other, one)] {
                    self.execute("disconnect", &[from, to])?;
                    self.set_links(from, to, Link::Refuses);
                }
            }
            ("heal", []) => self.links.clear(),
            ("measure", []) => self.measure_latency(),
            ("run", [time]) => return self.run_and_describe(millis(time)?),
            (_, [nodes, words @ ..]) => ids(nodes).try_for_each(|id| self.execute_on_node(command, id, words))?,
            _ => return Err(format!("unknown command {command}").into()),
        }
        Ok(String::new())
    }

    fn execute_on_node(&mut self, command: &str, id: NodeId, words: &[&str]) -> ScriptResult<()> {
        match (command, words) {
            ("kill", []) => self.kill(id),
            ("start", []) if self.nodes[&id].is_dead => self.start(id),
            ("start", []) => {}
            ("pause", []) => self.node_mut(id).is_paused = true,
            ("resume", []) => self.node_mut(id).is_paused = false,
            ("sync", [time]) => self.node_mut(id).sync_time = millis(time)?,
            ("append", []) => self.node_mut(id).last_entry.index += 1,
            ("random", [percent]) => self.node_mut(id).fixed_random = Some(percent.parse::<f64>()? / 100.0),
            ("random", []) => self.node_mut(id).fixed_random = None,
            ("unfit", ["clock"]) => self.node_mut(id).unfit = Some(UnfitToLead::WrongClock),
            ("unfit", ["diverged"]) => self.node_mut(id).unfit = Some(UnfitToLead::Diverged),
            _ => return Err(format!("unknown command {command} {words:?}").into()),
        }
        Ok(())
    }

    fn set_links(&mut self, from: &str, to: &str, link: Link) {
        self.links.extend(pairs(from, to).into_iter().map(|pair| (pair, link)));
    }

    /// Lists each distinct step with the time it first occurred, and then the nodes' roles.
    fn run_and_describe(&mut self, time: Duration) -> ScriptResult<String> {
        let began = self.now;
        let mut output = String::new();
        self.run(time);
        let mut trace = std::mem::take(&mut self.trace);
        while let Some((at, step)) = trace.first().cloned() {
            let count = trace.extract_if(.., |(_, other)| *other == step).count(); // Removes `step` and its repeats.
            let times = if count > 1 { format!(" ({count} times)") } else { String::new() };
            writeln!(output, "{:>5}  {step}{times}", (at - began).as_millis())?;
        }
        Ok(output + &self.roles())
    }

    fn roles(&self) -> String {
        let describe = |(id, node): (&NodeId, &Node)| {
            if node.is_dead {
                return format!("{} is dead", name(*id));
            }
            let voted_for = node.vote.leader_id().voted_for;
            let has_won = node.vote.is_committed();
            let role = if node.leads() {
                "leads".to_owned()
            } else if voted_for == *id && has_won {
                "led".to_owned()
            } else if voted_for == *id {
                "stands".to_owned()
            } else if has_won {
                format!("follows {}", name(voted_for))
            } else {
                format!("supports {}", name(voted_for))
            };
            format!("{}@{} {role}", name(*id), node.term())
        };
        self.nodes.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

#[test]
fn elections_match_the_golden_scripts() {
    run_golden_scripts("election", || Cluster::new(3, SCRIPT_SEED));
}

fn random_faults_then_repair(rng: &mut FaultRng, nodes: &str) -> Vec<String> {
    let mut script = Vec::new();
    for _ in 0..8 {
        let one = char::from(rng.pick(nodes.as_bytes()));
        let other = char::from(rng.pick(nodes.as_bytes()));
        script.push(match rng.below(4) {
            0 => format!("{} {one}", rng.pick(&["kill", "kill", "start", "pause", "resume"])),
            1 => format!("{} {one} {nodes}", rng.pick(&["cut", "drop", "firewall", "disconnect"])),
            2 => format!("delay {one} {other} {}", rng.between(1, 900)),
            _ => format!("sync {one} {}", rng.between(1, 900)),
        });
        script.push(format!("run {}", rng.pick(&[2, 50, 1200])));
    }
    script.extend(["heal".to_owned(), format!("start {nodes}"), format!("resume {nodes}"), format!("sync {nodes} 1")]);
    script
}

#[test]
fn after_any_faults_all_nodes_follow_one_leader_and_keep_it() {
    for seed in 0..100 {
        let mut rng = FaultRng::new(seed);
        let nodes = rng.pick(&["abc", "abcde"]);
        let script = random_faults_then_repair(&mut rng, nodes);
        let mut cluster = Cluster::new(nodes.len() as u64, seed);
        for line in &script {
            let words: Vec<_> = line.split(' ').collect();
            cluster.execute(words[0], &words[1..]).unwrap();
        }

        let time_to_elect = Duration::from_secs(4);
        cluster.run(time_to_elect);
        let roles = cluster.roles();
        let leader_vote = cluster.nodes.values().find(|node| node.leads()).map(|node| node.vote);
        let all_follow_one_leader = cluster.nodes.values().all(|node| Some(node.vote) == leader_vote);
        assert!(all_follow_one_leader, "seed {seed}: {roles}\n{script:#?}");
        cluster.run(Duration::from_secs(2));
        assert_eq!(cluster.roles(), roles, "seed {seed}: the roles have changed\n{script:#?}");
    }
}
