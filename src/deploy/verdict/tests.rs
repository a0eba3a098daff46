//! Runs the golden scripts in `tests/scripts/verdict`, and a seeded test with unknown clients ("strangers"). The node
//! `new` judges itself against the old nodes `a` and `b`.
//!
//! | command | effect |
//! | --- | --- |
//! | `deploy [unchanged]` | starts the nodes; `new` has different rules unless it is unchanged |
//! | `admit USER…`, `refuse CAUSE USER… [kind=N]` | `new` admits or refuses known users; `*N` stands for N users |
//! | `store USER…`, `reject CODE USER…` | `new` stores or refuses their messages; the code `backend` is a failure |
//! | `strangers CAUSE N` | `new` refuses clients that name no user |
//! | `handshakes N` | `new` refuses handshakes at the usual path |
//! | `set NODE PATH=VALUE…` | sets fields in a node's entry of `VerdictRunner::reports`; `old` is `a` and `b` |
//! | `after SECONDS` | lets time pass; after a minute, no outcome is recent |
//! | `reload` | upgrades `new` in place |
//! | `ask` | prints the verdict of `new` |

use std::{
    collections::BTreeMap,
    error::Error,
    time::{Duration, Instant},
};

use goldenscript::{Argument, Command};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::{
    deploy::evidence::Fingerprint,
    limits::{
        outcomes::{RECENT_WINDOW, event_cause},
        usual_handshake::HandshakeWatch,
    },
    script_directory::run_golden_scripts,
};

const USUAL_PATH: &str = "/ws";
const USUAL_ORIGIN: &str = "https://chat.example";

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
    clients_since_start: Outcomes,
    recent_clients: Outcomes,
}

fn parse<T: DeserializeOwned>(report: &Value) -> T {
    T::deserialize(report).unwrap()
}

fn users(names: &[&str]) -> Vec<User> {
    let expand = |name: &&str| match name.strip_prefix('*') {
        Some(count) => numbered_users("user", count.parse().unwrap()),
        None => vec![User::new(*name).unwrap()],
    };
    names.iter().flat_map(expand).collect()
}

fn numbered_users(prefix: &str, count: usize) -> Vec<User> {
    (0..count).map(|nth| User::new(format!("{prefix}{nth}")).unwrap()).collect()
}

fn other_node(report: &Value) -> OtherNode {
    // A missing flag reads as `null`. Setting this one, even to false, simulates a release that reports no baseline.
    let reports_baseline = report["released_with_other_settings"].is_null();
    OtherNode {
        is_older: report["older"] != false,
        sockets: report["sockets"].as_u64().unwrap_or_default() as usize,
        has_worker: report["has_worker"] == true,
        service: Some(parse(report)),
        baseline: reports_baseline.then(|| parse(report)),
        has_other_settings: report["released_with_other_settings"] == true,
        ..OtherNode::default()
    }
}

impl VerdictRunner {
    fn deploy(is_changed: bool) -> Self {
        let old =
            json!({ "sockets": 10, "handshake": { "path": USUAL_PATH, "origin": USUAL_ORIGIN, "namespace": "/" } });
        let new = if is_changed { json!({ "rules": "new" }) } else { json!({}) };
        Self { reports: BTreeMap::from([("new", new), ("a", old.clone()), ("b", old)]), ..Self::default() }
    }

    fn set(&mut self, node: &str, fields: &[Argument]) {
        let is_selected = |name: &str| name == node || (node == "old" && name != "new");
        for (_, report) in self.reports.iter_mut().filter(|(name, _)| is_selected(name)) {
            for Argument { key, value, .. } in fields {
                let path = key.as_ref().unwrap().split('.');
                let field = path.fold(&mut *report, |parent, name| &mut parent[name]);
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
        for outcomes in [&mut self.process.clients_since_start, &mut self.process.recent_clients] {
            *outcomes.refused.entry(cause.to_owned()).or_default() += count;
        }
    }

    fn refuse_handshake(&mut self, property: &HandshakeProperty) {
        self.process.handshakes.count_refusal(property);
        self.count_refusals(property.cause(), 1);
    }

    fn service(&self) -> ServiceStatus {
        let mut service: ServiceStatus = parse(&self.reports["new"]);
        service.recent.clients = self.process.recent_clients.clone();
        service
    }

    fn judge_new_node(&mut self) -> Option<DeployVerdict> {
        let responding = [&self.reports["a"], &self.reports["b"]].into_iter().filter(|report| report["down"] != true);
        let others: Vec<_> = responding.map(other_node).collect();

        let service = self.service();
        let report = &self.reports["new"];
        let Process { judge, evidence, handshakes, clients_since_start, .. } = &mut self.process;
        let all_responded = others.len() == 2;
        judge.observe(&service, &others, all_responded, evidence, handshakes);

        let certificate: Option<CertificateSummary> = parse(&report["certificate"]);
        let mut own = OwnNode {
            service: &service,
            evidence,
            clients: clients_since_start.clone(),
            refused_handshakes: handshakes.refusals(),
            certificate: certificate.as_ref(),
            lacks_worker: report["lacks_worker"] == true,
            has_reached_backend: report["has_reached_backend"] == true,
            is_only_member: report["is_only_member"] == true,
        };
        self.last_verdict = judge.verdict(&mut own, &others);
        self.last_verdict.clone()
    }
}

impl goldenscript::Runner for VerdictRunner {
    fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let words: Vec<_> = command.args.iter().filter(|arg| arg.key.is_none()).map(|arg| arg.value.as_str()).collect();
        match (command.name.as_str(), &words[..]) {
            ("deploy", options) => *self = Self::deploy(options != ["unchanged"]),
            ("admit", names) => users(names).iter().for_each(|user| self.admit(user)),
            ("refuse", [cause, names @ ..]) => {
                let cause = ClientCause::from_label(cause).ok_or("unknown cause")?;
                let token_kind = command.consume_args().lookup_parse("kind")?.map(Fingerprint);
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
            ("handshakes", [count]) => {
                for _ in 0..count.parse::<u64>()? {
                    self.refuse_handshake(&HandshakeProperty::Path(USUAL_PATH.to_owned()));
                }
            }
            ("set", [node]) => self.set(node, &command.args[1..]),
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

#[derive(Clone, Copy)]
enum Arrival {
    StrangerFlood,
    ForeignHandshake,
    OutdatedBotWithSignedToken,
    UserWithExpiredToken,
    VisitorFromOtherApplication,
    PossiblyValidUser,
}

/// A linear congruential generator. Each call returns a number below its argument.
fn seeded_random(seed: u64) -> impl FnMut(usize) -> usize {
    let mut state = seed;
    move |below| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % below
    }
}

/// In a healthy deploy, the balancer may send the changed node any number of strangers, and perhaps no user at all.
#[test]
fn strangers_never_cause_a_verdict() {
    const REGULAR_USERS: usize = 20;
    const WEIGHTED_ARRIVALS: [Arrival; 7] = [
        Arrival::StrangerFlood,
        Arrival::StrangerFlood,
        Arrival::ForeignHandshake,
        Arrival::OutdatedBotWithSignedToken,
        Arrival::UserWithExpiredToken,
        Arrival::VisitorFromOtherApplication,
        Arrival::PossiblyValidUser,
    ];
    const STRANGER_CAUSES: [&str; 9] =
        ["no_token", "malformed", "signature", "expired", "application", "hook", "address_limit", "not_ready", "tls"];
    let foreign_handshakes = [
        HandshakeProperty::Path("/other".to_owned()),
        HandshakeProperty::Origin("https://other.example".to_owned()),
        HandshakeProperty::Namespace("/other".to_owned()),
    ];
    let all_users = numbered_users("user", 2 * REGULAR_USERS + 1);
    let (regular_users, wrongly_refused_users) = all_users.split_at(REGULAR_USERS);
    let bot = User::new("bot").unwrap();
    let other_application = Fingerprint(1);
    let visitors = numbered_users("visitor", 1000);

    for seed in 1..=200_u64 {
        let mut random = seeded_random(seed);
        let is_changed = true;
        let mut runner = VerdictRunner::deploy(is_changed);
        runner.reports.get_mut("a").unwrap()["refused_token_kinds"] = json!([other_application]);
        // Judging once makes the node start counting refusals of the old nodes' usual handshake.
        runner.judge_new_node();

        let gets_users = seed % 2 == 0;
        for second in 0..100 {
            for _ in 0..random(20) {
                match WEIGHTED_ARRIVALS[random(WEIGHTED_ARRIVALS.len())] {
                    Arrival::StrangerFlood => {
                        let cause = STRANGER_CAUSES[random(STRANGER_CAUSES.len())];
                        let strangers = 1 << random(20);
                        runner.count_refusals(cause, strangers);
                    }
                    Arrival::ForeignHandshake => {
                        runner.refuse_handshake(&foreign_handshakes[random(foreign_handshakes.len())]);
                    }
                    Arrival::OutdatedBotWithSignedToken => runner.refuse(ClientCause::Issuer, &bot, None),
                    Arrival::UserWithExpiredToken => {
                        runner.refuse(ClientCause::Expired, &regular_users[random(REGULAR_USERS)], None);
                    }
                    Arrival::VisitorFromOtherApplication => {
                        let visitor = &visitors[random(visitors.len())];
                        runner.refuse(ClientCause::Audience, visitor, Some(other_application));
                    }
                    Arrival::PossiblyValidUser => {
                        if gets_users && random(20) == 0 {
                            runner.admit(&regular_users[random(REGULAR_USERS)]);
                        }
                    }
                }
            }
            assert_eq!(runner.judge_new_node(), None, "seed {seed}, second {second}");
        }

        // The same node still notices when it refuses more real users (21) than it has served (at most 20).
        for user in wrongly_refused_users {
            runner.refuse(ClientCause::Issuer, user, None);
        }
        assert!(matches!(runner.judge_new_node(), Some(DeployVerdict::RefusesUsers(_))), "seed {seed}");
    }
}
