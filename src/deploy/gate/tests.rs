//! Runs the golden scripts in `tests/scripts/gate`.
//!
//! | command | effect |
//! | --- | --- |
//! | `cluster NAME…` | creates healthy voters; the first one leads |
//! | `begin [allow_refusals] [no_history]` | begins a deploy from the current state |
//! | `begin_upgrade NAME [allow_refusals]` | the same for `moim upgrade` |
//! | `restart NAME [PATH=VALUE…]` | the deploy restarts a node, which comes back with these fields |
//! | `join NAME` | a new node joins |
//! | `crash NAME` | a node restarts unexpectedly |
//! | `assume_planned` | counts such restarts as steps of someone else's deploy |
//! | `set NAME PATH=VALUE…` | sets fields of a node's status; `*` names all nodes |
//! | `problem NAME KIND [admits_nobody]` | gives a node a problem |
//! | `after SECONDS` | lets time pass |
//! | `ask PHASE [NAME] [moved=N] [returned=N] [earlier=N]` | prints the decision |

use std::error::Error;

use goldenscript::{Command, Context};
use serde_json::{Value, json};

use super::*;
use crate::{
    admin::status_types::ClusterStatus,
    script_arguments::{positional_arguments, take_parsed},
    script_directory,
};

type ScriptResult<T> = Result<T, Box<dyn Error>>;

#[derive(Default)]
struct GateRunner {
    nodes: Vec<Value>,
    gate: Option<Gate>,
    now: Duration,
}

fn healthy_voter(name: &str) -> Value {
    json!({
        "id": name, "name": name, "role": "voter", "leader": false, "ready": true, "live": true, "lag": 0,
        "incarnation": 1, "uptime": 1000, "version": "v1", "client": "host:3000", "service": { "rules": "old" },
    })
}

impl GateRunner {
    fn status(&self) -> ScriptResult<Cluster> {
        let status: ClusterStatus = serde_json::from_value(json!({ "nodes": self.nodes }))?;
        Ok(Cluster::from(&status))
    }

    fn gate(&mut self) -> ScriptResult<&mut Gate> {
        Ok(self.gate.as_mut().ok_or("no deploy has begun")?)
    }

    fn change_nodes(&mut self, name: &str, change: impl Fn(&mut Value)) {
        self.nodes.iter_mut().filter(|node| name == "*" || node["id"] == name).for_each(change);
    }

    fn set(&mut self, name: &str, command: &Command) {
        let mut fields = command.consume_args();
        while let Some((key, value)) = fields.next_key() {
            let value = serde_json::from_str(value).unwrap_or_else(|_| json!(value));
            self.change_nodes(name, |node| {
                let field = key.split('.').fold(node, |parent, segment| &mut parent[segment]);
                *field = value.clone();
            });
        }
    }

    fn restart_process(&mut self, name: &str) {
        self.change_nodes(name, |node| {
            node["incarnation"] = json!(node["incarnation"].as_u64().map(|last| last + 1));
            node["service"] = json!({ "rules": node["service"]["rules"].as_str().unwrap_or("old") });
            node["ready"] = json!(true);
            node["uptime"] = json!(1);
            node["warnings"] = json!([]);
        });
    }

    fn ask(&mut self, command: &Command) -> ScriptResult<String> {
        let mut args = command.consume_args();
        let mut count = |name| take_parsed(&mut args, name).map(Option::unwrap_or_default);
        let moved = count("moved")?;
        let returned = count("returned")?;
        let returned_earlier = count("earlier")?;
        let phase = match args.next_pos().ok_or("no phase")? {
            "begin" => Phase::Begin,
            "before_drain" => Phase::BeforeDrain,
            "draining" => Phase::Draining,
            "before_stop" => Phase::BeforeStop,
            "before_upgrade" => Phase::BeforeUpgrade,
            "watch" => Phase::Watch,
            "end" => Phase::End,
            other => return Err(format!("unknown phase {other}").into()),
        };
        let node = args.next_pos();
        args.reject_next()?;

        let moves = StepMoves { moved, returned, returned_earlier, elapsed: Duration::from_secs(10) };
        let status = self.status()?;
        let at = self.now;
        Ok(match self.gate()?.judge(&status, Step { phase, node, moves }, at) {
            Decision::Continue => "continue".to_owned(),
            Decision::Wait(why) => format!("wait: {why}"),
            Decision::Stop { why, may_be_intended: false } => format!("stop: {why}"),
            Decision::Stop { why, may_be_intended: true } => format!("stop unless intended: {why}"),
        })
    }
}

impl goldenscript::Runner for GateRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> ScriptResult<String> {
        let words = positional_arguments(command);
        match (command.name.as_str(), &words[..]) {
            ("cluster", names) => {
                *self = Self { nodes: names.iter().map(|name| healthy_voter(name)).collect(), ..Self::default() };
                self.nodes[0]["leader"] = json!(true);
            }
            ("join", [name]) => self.nodes.push(healthy_voter(name)),
            ("begin", options) => {
                let status = self.status()?;
                let before = if options.contains(&"no_history") { None } else { Some(status) };
                self.gate = Some(Gate::new(before, options.contains(&"allow_refusals")));
            }
            ("begin_upgrade", [name, options @ ..]) => {
                self.gate = Some(Gate::for_one_node(self.status()?, name, options.contains(&"allow_refusals")));
            }
            ("restart", [name]) => {
                self.restart_process(name);
                self.set(name, command);
                let status = self.status()?;
                self.gate()?.record_restart(status.node_by_id(name).ok_or("no such node")?);
            }
            ("crash", [name]) => self.restart_process(name),
            ("assume_planned", []) => {
                let status = self.status()?;
                self.gate()?.assume_planned_restarts(&status);
            }
            ("set", [name]) => self.set(name, command),
            ("problem", [name, kind, options @ ..]) => {
                let problem =
                    json!({ "kind": kind, "why": format!("{kind} fails"), "admits_nobody": !options.is_empty() });
                self.change_nodes(name, |node| node["service"]["problems"] = json!([problem]));
            }
            ("after", [seconds]) => self.now += Duration::from_secs(seconds.parse()?),
            ("ask", _) => return self.ask(command),
            _ => return Err(format!("unknown command {command:?}").into()),
        }
        Ok(String::new())
    }
}

#[test]
fn gate_matches_the_golden_scripts() {
    script_directory::run_golden_scripts("gate", GateRunner::default);
}
