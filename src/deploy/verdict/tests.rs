//! Runs the golden scripts in `tests/scripts/verdict`. The node `new` judges itself against the old nodes `a` and `b`.
//!
//! | command | effect |
//! | --- | --- |
//! | `deploy [unchanged]` | starts the nodes; `new` has different rules unless it is unchanged |
//! | `admit USER…`, `refuse CAUSE USER… [kind=N]` | `new` admits or refuses known users; `*N` stands for N users |
//! | `store USER…`, `reject CODE USER…` | `new` stores or refuses their messages; the code `backend` is a failure |
//! | `strangers CAUSE N` | `new` refuses clients that name no user |
//! | `handshakes N PROPERTY VALUE` | `new` refuses handshakes with this `path`, `origin` or `namespace` |
//! | `set NODE PATH=VALUE…` | sets fields in a node's entry of `VerdictRunner::reports`; `old` is `a` and `b` |
//! | `after SECONDS` | lets time pass; after a minute, no outcome is recent |
//! | `reload` | upgrades `new` in place |
//! | `ask` | prints the verdict of `new` |

use std::{
    collections::BTreeMap,
    error::Error,
    time::{Duration, Instant},
};

use goldenscript::{Command, Context};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::{
    deploy::evidence::Fingerprint,
    limits::{
        outcomes::{CauseClass, ClientCause, Outcomes, RECENT_WINDOW, event_cause},
        usual_handshake::HandshakeWatch,
    },
    script_arguments::{positional_arguments, take_parsed},
    script_directory::run_golden_scripts,
};

#[derive(Default)]
struct VerdictRunner {
    /// Each node as one JSON object, from which its `ServiceStatus`, its `Baseline` and its flags are all parsed.
    reports: BTreeMap<&'static str, Value>,
    process: Process,
    last_verdict: Option<DeployVerdict>,
}

/// The state of `new` that is lost when its process is replaced.
#[derive(Default)]
struct Process {
    judge: Judge,
    evidence: Evidence,
    handshakes: HandshakeWatch,
    recent_clients: Outcomes,
}

fn parse<T: DeserializeOwned>(report: &Value) -> T {
    T::deserialize(report).unwrap()
}

fn users(names: &[&str]) -> Vec<User> {
    let expand = |name: &&str| match name.strip_prefix('*') {
        Some(count) => (0..count.parse().unwrap()).map(|nth: u32| User::new(format!("user{nth}")).unwrap()).collect(),
        None => vec![User::new(*name).unwrap()],
    };
    names.iter().flat_map(expand).collect()
}

fn other_node((id, report): (NodeId, &Value)) -> OtherNode {
    OtherNode {
        id,
        is_older: report["older"] != false,
        sockets: report["sockets"].as_u64().unwrap_or_default() as usize,
        has_worker: report["has_worker"] == true,
        service: Some(parse(report)),
        baseline: (report["lacks_baseline"] != true).then(|| parse(report)),
        ..OtherNode::default()
    }
}

impl VerdictRunner {
    fn deploy(is_changed: bool) -> Self {
        let old = json!({ "sockets": 10, "handshake": { "path": "/ws", "origin": "chat.example", "namespace": "/" } });
        let new = if is_changed { json!({ "rules": "new" }) } else { json!({}) };
        Self { reports: BTreeMap::from([("new", new), ("a", old.clone()), ("b", old)]), ..Self::default() }
    }

    fn set(&mut self, node: &str, command: &Command) {
        let is_selected = |name: &str| name == node || (node == "old" && name != "new");
        for (_, report) in self.reports.iter_mut().filter(|(name, _)| is_selected(name)) {
            let mut fields = command.consume_args();
            while let Some((key, value)) = fields.next_key() {
                let field = key.split('.').fold(&mut *report, |parent, name| &mut parent[name]);
                *field = serde_json::from_str(value).unwrap_or_else(|_| json!(value));
            }
        }
    }

    fn admit(&mut self, user: &User) {
        self.process.evidence.connects.record_served(user);
        self.process.recent_clients.accepted += 1;
    }

    fn refuse(&mut self, cause: ClientCause, user: &User, token_kind: Option<Fingerprint>) {
        let is_evidence = cause.class() != CauseClass::Unrelated;
        self.process.evidence.connects.record_refused(
            user,
            is_evidence.then_some(ConnectCause { cause, token_kind }),
            Instant::now(),
        );
        self.count_refusals(cause.as_str(), 1);
    }

    fn count_refusals(&mut self, cause: &str, count: u64) {
        *self.process.recent_clients.refused.entry(cause.to_owned()).or_default() += count;
    }

    fn service(&self) -> ServiceStatus {
        let mut service: ServiceStatus = parse(&self.reports["new"]);
        service.recent.clients = self.process.recent_clients.clone();
        service.problems.extend(self.last_verdict.as_ref().map(|verdict| verdict.to_problem(true)));
        service
    }

    fn judge_new_node(&mut self) -> Option<DeployVerdict> {
        let members = (1..).zip([&self.reports["a"], &self.reports["b"]]).filter(|(_, node)| node["removed"] != true);
        let others: Vec<_> = members.clone().filter(|(_, node)| node["down"] != true).map(other_node).collect();

        let service = self.service();
        let report = &self.reports["new"];
        let Process { judge, evidence, handshakes, .. } = &mut self.process;
        let is_uniform =
            others.len() == members.count() && others.iter().all(|old| !old.may_decide_otherwise(&service));
        judge.observe(&service, &others, is_uniform, evidence, handshakes);

        let certificate: Option<CertificateSummary> = parse(&report["certificate"]);
        let mut own = OwnNode {
            service: &service,
            evidence,
            refused_handshakes: handshakes.refusals(),
            certificate: certificate.as_ref(),
            lacks_worker: report["lacks_worker"] == true,
            has_reached_backend: report["has_reached_backend"] == true,
        };
        self.last_verdict = judge.verdict(&mut own, &others);
        self.last_verdict.clone()
    }
}

impl goldenscript::Runner for VerdictRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let words = positional_arguments(command);
        match (command.name.as_str(), &words[..]) {
            ("deploy", options) => *self = Self::deploy(options != ["unchanged"]),
            ("admit", names) => users(names).iter().for_each(|user| self.admit(user)),
            ("refuse", [cause, names @ ..]) => {
                let cause = ClientCause::from_label(cause).ok_or("unknown cause")?;
                let token_kind = take_parsed(&mut command.consume_args(), "kind")?.map(Fingerprint);
                users(names).iter().for_each(|user| self.refuse(cause, user, token_kind));
            }
            ("store", names) => users(names).iter().for_each(|user| self.process.evidence.messages.record_served(user)),
            ("reject", [code, names @ ..]) => {
                let cause = if *code == "backend" {
                    MessageCause::BackendFailure
                } else {
                    MessageCause::Refused(event_cause(code))
                };
                for user in users(names) {
                    self.process.evidence.messages.record_refused(&user, Some(cause), Instant::now());
                }
            }
            ("strangers", [cause, count]) => self.count_refusals(cause, count.parse()?),
            ("handshakes", [count, property, value]) => {
                let property = match *property {
                    "path" => HandshakeProperty::Path(value.to_string()),
                    "origin" => HandshakeProperty::Origin(value.to_string()),
                    _ => HandshakeProperty::Namespace(value.to_string()),
                };
                (0..count.parse()?).for_each(|_: u64| self.process.handshakes.count_refusal(&property));
                self.count_refusals(property.cause(), count.parse()?);
            }
            ("set", [node]) => self.set(node, command),
            ("after", [seconds]) => {
                if Duration::from_secs(seconds.parse()?) >= RECENT_WINDOW {
                    self.process.recent_clients = Outcomes::default();
                }
            }
            ("reload", []) => {
                let inherited = self.last_verdict.as_ref().and_then(|verdict| verdict.for_successor(&self.service()));
                self.process = Process { judge: Judge { inherited, ..Judge::default() }, ..Process::default() };
            }
            ("ask", []) => return Ok(self.judge_new_node().map_or("passes".to_owned(), |verdict| verdict.to_string())),
            _ => return Err(format!("unknown command {command:?}").into()),
        }
        Ok(String::new())
    }
}

#[test]
fn verdict_matches_the_golden_scripts() {
    run_golden_scripts("verdict", VerdictRunner::default);
}
