//! Runs the golden scripts in `tests/verdict`. The node `new` judges itself beside the nodes `a` and `b`.
//!
//! | command | effect |
//! | --- | --- |
//! | `deploy [SETTING=OLD>NEW…]` | starts the nodes; the rules of `new` differ if a setting is given |
//! | `set NODE PATH=VALUE…` | sets fields of a node's report, and `ready`, `older`, `down`, `released` or a flag of `OwnNode` or `OtherNode`; `old` names `a` and `b` |
//! | `minute` | lets a minute pass, so that no outcome is recent |
//! | `ask` | prints the readiness and the verdict of `new` |

use std::{collections::BTreeMap, error::Error};

use goldenscript::{Argument, Command};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::{FullConfig, observe::service::withdrawal::withdrawal_reason, script_folder::run_golden_scripts};

#[derive(Default)]
struct VerdictRunner {
    reports: BTreeMap<&'static str, Value>,
    old_restrictions: Restrictions,
    new_restrictions: Restrictions,
    past_minutes: Vec<Tally>,
    judge: Judge,
}

fn parse<T: DeserializeOwned>(report: &Value) -> T {
    T::deserialize(report).unwrap()
}

impl VerdictRunner {
    fn deploy(changes: &[Argument]) -> Self {
        let mut old_restrictions = Restrictions::of(&FullConfig::default());
        let mut new_restrictions = old_restrictions.clone();
        let mut reports = BTreeMap::from(["new", "a", "b"].map(|name| (name, json!({}))));
        for Argument { key, value, .. } in changes {
            let (old, new) = value.split_once('>').unwrap();
            old_restrictions.0.insert(key.clone().unwrap(), old.to_owned());
            new_restrictions.0.insert(key.clone().unwrap(), new.to_owned());
            reports.insert("new", json!({ "rules": "new" }));
        }
        Self { reports, old_restrictions, new_restrictions, ..Self::default() }
    }

    fn set(&mut self, node: &str, fields: &[Argument]) {
        for (_, report) in
            self.reports.iter_mut().filter(|(name, _)| **name == node || node == "old" && **name != "new")
        {
            for Argument { key, value, .. } in fields {
                let field = key.as_ref().unwrap().split('.').fold(&mut *report, |at, name| &mut at[name]);
                *field = serde_json::from_str(value).unwrap_or_else(|_| json!(value));
            }
        }
    }

    fn pass_minute(&mut self) {
        self.past_minutes.push(parse(&self.reports["new"]));
        for report in self.reports.values_mut() {
            report.as_object_mut().unwrap().retain(|_, field| !field.is_object());
        }
    }

    fn ask(&mut self) -> String {
        let other = |report: &Value| OtherNode {
            is_ready: report["ready"] != false,
            is_older: report["older"] != false,
            service: (report["released"] != true).then(|| parse(report)),
            recent: parse(report),
            restrictions: self.old_restrictions.clone(),
            has_worker: report["has_worker"] == true,
            ..OtherNode::default()
        };
        let responding = [&self.reports["a"], &self.reports["b"]].into_iter().filter(|report| report["down"] != true);
        let others: Vec<_> = responding.map(other).collect();
        let report = &self.reports["new"];
        let mut service = parse(report);
        self.judge.observe(&service, &others, others.len() == 2);
        let own = OwnNode {
            service: &service,
            restrictions: &self.new_restrictions,
            recent: parse(report),
            since_start: self.past_minutes.iter().cloned().chain([parse(report)]).sum(),
            lacks_worker: report["lacks_worker"] == true,
            has_reached_backend: report["has_reached_backend"] == true,
            is_other_node_draining: report["is_other_node_draining"] == true,
            uptime: RECENT_WINDOW * self.past_minutes.len() as u32,
        };
        let Some(verdict) = self.judge.verdict(&own, &others) else { return "ready".to_owned() };
        service.problems.push(verdict.clone());
        let state = if withdrawal_reason(&service, &others).is_some() { "withdrawn:" } else { "ready, although" };
        format!("{state} {}", verdict.why)
    }
}

impl goldenscript::Runner for VerdictRunner {
    fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        match (command.name.as_str(), &command.args[..]) {
            ("deploy", changes) => *self = Self::deploy(changes),
            ("set", [node, fields @ ..]) => self.set(&node.value, fields),
            ("minute", []) => self.pass_minute(),
            ("ask", []) => return Ok(self.ask()),
            _ => return Err(format!("unknown command {command:?}").into()),
        }
        Ok(String::new())
    }
}

#[test]
fn verdict_matches_the_golden_scripts() {
    run_golden_scripts("verdict", VerdictRunner::default);
}
