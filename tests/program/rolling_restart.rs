//! Tests `moim rolling-restart` against a mock cluster: which nodes it touches, in what order, and when it stops.

use std::{path::PathBuf, process::Stdio, sync::Arc};

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::StatusCode,
    routing::{get, post},
};
use serde_json::{Value, json};
use tokio::{net::TcpListener, process::Command, sync::Mutex};
use tokio_util::task::AbortOnDropHandle;

/// Three nodes, `a`, `b` and `c`, behind one admin listener, and the options of one `moim rolling-restart` run against
/// them. A node counts as restarted once the restart script has created a file with its name in `directory`.
struct MockAdminCluster {
    leader: &'static str,
    directory: PathBuf,
    /// The number of drains and upgrades that are still to be refused.
    refusals: usize,
    unready_node: Option<&'static str>,
    learner: Option<&'static str>,
    script_fails_on: Option<&'static str>,
    /// The node that never comes back from its restart.
    lost_node: Option<&'static str>,
    needs_restart: Option<&'static str>,

    /// Passes `--in-place`. The nodes then also report a level, which rises with their upgrade or restart.
    in_place: bool,
    /// Sends `interrupt_signal` to `moim` during this node's restart.
    interrupt_during: Option<&'static str>,
    interrupt_signal: &'static str,
    /// Sends SIGINT to `moim` after this node returns, while it waits for clients that never come.
    interrupt_after: Option<&'static str>,
    output_closed: bool,

    drained: Vec<String>,
    upgraded: Vec<String>,
}

type SharedMockCluster = Arc<Mutex<MockAdminCluster>>;

impl MockAdminCluster {
    /// The shell script for `--restart`. `moim` replaces `{name}` with the node's name, and is the script's `$PPID`.
    fn restart_script(&self) -> String {
        let unless_node = |node: Option<&str>| format!("test {{name}} != '{}'", node.unwrap_or_default());
        let on_node = |node: Option<&str>, action: &str| format!("{} || {{ {action}; }}", unless_node(node));
        let interrupt_now =
            on_node(self.interrupt_during, &format!("kill -{} $PPID; exec sleep 30", self.interrupt_signal));
        let interrupt_later = on_node(self.interrupt_after, "sleep 0.5; kill -INT $PPID");
        let interrupt_later_in_background = format!("{interrupt_later} >&- 2>&- &");
        let record_restart = format!("echo {{name}} >> {0}/order && touch {0}/{{name}}", self.directory.display());
        let restart_unless_failing = format!("{} && {record_restart}", unless_node(self.script_fails_on));
        format!("{interrupt_now}; {interrupt_later_in_background} {restart_unless_failing}")
    }

    fn take_refusal(&mut self) -> bool {
        self.refusals.checked_sub(1).inspect(|left| self.refusals = *left).is_some()
    }

    fn node_status(&self, name: &str) -> Value {
        let upgraded = self.upgraded.iter().any(|other| other == name);
        let restarted = upgraded || self.directory.join(name).exists();
        let drained = self.drained.iter().any(|other| other == name);
        let is_lost = restarted && self.lost_node == Some(name);
        let draining = drained && !restarted;
        let ready = self.unready_node != Some(name) && !draining;
        let role = if self.learner == Some(name) { "learner" } else { "voter" };
        let incarnation = if restarted && !is_lost { 2 } else { 1 };
        let max_level = if restarted { 3 } else { 2 };
        json!({
            "id": name, "name": name, "role": role, "leader": name == self.leader, "lag": 0, "version": "0.1.0",
            "ready": if is_lost { Value::Null } else { json!(ready) }, "why": ["sick"], "draining": draining,
            "sockets": if drained { 0 } else { 2 }, "incarnation": incarnation,
            "max_level": self.in_place.then_some(max_level),
            "upgraded": upgraded.then(|| json!({ "kept": 2, "closed": 0, "silence_ms": 7 })),
        })
    }
}

async fn mock_cluster_status_route(State(mock): State<SharedMockCluster>) -> Json<Value> {
    let mock = mock.lock().await;
    let nodes = ["a", "b", "c"].map(|name| mock.node_status(name));
    Json(json!({ "term": 1, "applied": 9, "level": 2, "nodes": nodes }))
}

async fn mock_drain_route(
    State(mock): State<SharedMockCluster>,
    Path(name): Path<String>,
) -> (StatusCode, Json<Value>) {
    let mut mock = mock.lock().await;
    if mock.take_refusal() {
        let error = json!({ "error": { "code": "drain_refused", "message": "node b is draining" } });
        return (StatusCode::CONFLICT, Json(error));
    }
    mock.drained.push(name);
    (StatusCode::OK, Json(json!({})))
}

async fn mock_upgrade_route(
    State(mock): State<SharedMockCluster>,
    Path(name): Path<String>,
) -> (StatusCode, Json<Value>) {
    let mut mock = mock.lock().await;
    let refused = |code, why| (StatusCode::CONFLICT, Json(json!({ "error": { "code": code, "message": why } })));
    if mock.take_refusal() {
        return refused("refused", "/bin/moim is not moim");
    }
    if mock.needs_restart == Some(&name) {
        return refused("needs_restart", "its version cannot be upgraded in place");
    }
    mock.upgraded.push(name);
    // The response to the first upgrade is lost, as can happen when the process is replaced.
    let status = if mock.upgraded.len() == 1 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    (status, Json(json!({ "ok": true })))
}

#[derive(serde::Deserialize)]
struct SessionGapsQueryParams {
    after: usize,
}

/// For the nth drain, reports that two clients were disconnected for 100 ms and n seconds. The position counts drains.
async fn mock_session_gaps_route(
    State(mock): State<SharedMockCluster>,
    Query(SessionGapsQueryParams { after }): Query<SessionGapsQueryParams>,
) -> Json<Value> {
    let mock = mock.lock().await;
    let position = mock.drained.len();
    let gaps: Vec<Value> = (after + 1..=position)
        .flat_map(|n| [json!({ "sid": "x", "ms": 100 }), json!({ "sid": "y", "ms": n * 1000 })])
        .collect();
    let resumed = if mock.interrupt_after.is_some() { 0 } else { gaps.len() };
    Json(json!({ "position": position, "applied": 0, "resumed": resumed, "fresh": 0, "gaps": gaps }))
}

struct RollingRestartTestOutcome {
    code: Option<i32>,
    stdout: String,
    stderr: String,
    drained: Vec<String>,
    restarted: Vec<String>,
    upgraded: Vec<String>,
}

async fn run_rolling_restart(change: impl FnOnce(&mut MockAdminCluster)) -> RollingRestartTestOutcome {
    let directory = tempfile::tempdir().expect("a directory");
    let mut mock = MockAdminCluster {
        leader: "a",
        directory: directory.path().to_path_buf(),
        refusals: 0,
        unready_node: None,
        interrupt_during: None,
        interrupt_signal: "INT",
        script_fails_on: None,
        interrupt_after: None,
        learner: None,
        lost_node: None,
        needs_restart: None,
        in_place: false,
        output_closed: false,
        drained: Vec::new(),
        upgraded: Vec::new(),
    };
    change(&mut mock);
    let restart = mock.restart_script();
    let output_closed = mock.output_closed;
    let in_place = mock.in_place.then_some("--in-place");
    let shared = Arc::new(Mutex::new(mock));
    let routes = Router::new()
        .route("/v1/cluster", get(mock_cluster_status_route))
        .route("/v1/gaps", get(mock_session_gaps_route))
        .route("/v1/nodes/{name}/drain", post(mock_drain_route))
        .route("/v1/nodes/{name}/upgrade", post(mock_upgrade_route))
        .with_state(shared.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let _server = AbortOnDropHandle::new(tokio::spawn(async move { axum::serve(listener, routes).await }));

    let output_pipe = || {
        if output_closed {
            let (_, closed_pipe) = std::io::pipe().expect("a pipe");
            Stdio::from(closed_pipe)
        } else {
            Stdio::piped()
        }
    };
    let output = Command::new(env!("CARGO_BIN_EXE_moim"))
        .args(["rolling-restart", "--json", "--timeout", "1", "--admin", &address, "--restart", &restart])
        .args(in_place)
        .stdin(Stdio::null())
        .stdout(output_pipe())
        .stderr(output_pipe())
        .output()
        .await
        .expect("the binary runs");
    let order = std::fs::read_to_string(directory.path().join("order")).unwrap_or_default();
    let mock = shared.lock().await;
    RollingRestartTestOutcome {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        drained: mock.drained.clone(),
        upgraded: mock.upgraded.clone(),
        restarted: order.lines().map(str::to_string).collect(),
    }
}

#[tokio::test]
async fn each_node_is_drained_then_restarted_and_the_leader_is_last() {
    let run = run_rolling_restart(|_| {}).await;
    assert_eq!(run.code, Some(0), "{}", run.stderr);
    assert_eq!(run.drained, ["b", "c", "a"]);
    assert_eq!(run.restarted, ["b", "c", "a"]);
    let report: Value = serde_json::from_str(&run.stdout).expect("JSON");
    assert_eq!((&report["moved"], &report["recovered"]), (&json!(6), &json!(6)));
    assert_eq!(report["gap_ms"], json!({ "p50": 100, "p99": 3000, "max": 3000 }));
    assert_eq!(report["nodes"][1]["gap_ms"]["max"], 2000, "a step counts its own clients only");
}

#[tokio::test]
async fn failure_is_reported_as_json_with_the_steps_before_it() {
    let run = run_rolling_restart(|mock| mock.script_fails_on = Some("c")).await;
    let report: Value = serde_json::from_str(&run.stdout).expect("JSON");
    assert_eq!((&report["ok"], &report["error"]["exit_code"]), (&json!(false), &json!(1)));
    assert!(report["error"]["message"].as_str().expect("a message").starts_with("stopped at c"), "{report}");
    assert_eq!((&report["nodes"][0]["node"], &report["versions"]["a"]), (&json!("b"), &json!("0.1.0")));
}

#[tokio::test]
async fn closed_output_does_not_stop_the_restart() {
    let run = run_rolling_restart(|mock| mock.output_closed = true).await;
    assert_eq!((run.code, run.restarted.len()), (Some(0), 3));
}

#[tokio::test]
async fn a_node_that_cannot_be_upgraded_in_place_is_restarted() {
    let run = run_rolling_restart(|mock| {
        mock.in_place = true;
        mock.needs_restart = Some("c");
    })
    .await;
    assert_eq!(run.code, Some(0), "{}", run.stderr);
    assert_eq!((run.upgraded, run.restarted), (vec!["b".to_owned(), "a".to_owned()], vec!["c".to_owned()]));
    assert!(run.stderr.contains("c: its version cannot be upgraded in place; restarting it instead"), "{}", run.stderr);
    assert!(run.stderr.contains("a: the last node with the older version"), "{}", run.stderr);
    assert_eq!(run.stderr.matches("no node can go back").count(), 1, "{}", run.stderr);
    let report: Value = serde_json::from_str(&run.stdout).expect("JSON");
    let in_place = json!({ "kept": 2, "closed": 0, "leaving": 0, "changed": [], "silence_ms": 7 });
    assert_eq!(report["nodes"][0]["in_place"], in_place);
    assert!(report["nodes"][1]["in_place"].is_null());
}

#[tokio::test]
async fn refused_upgrade_does_not_fall_back_to_a_restart() {
    let run = run_rolling_restart(|mock| {
        mock.in_place = true;
        mock.needs_restart = Some("c");
        mock.refusals = 2;
    })
    .await;
    assert_eq!(run.code, Some(3));
    assert!(run.stderr.contains("refused: b: /bin/moim is not moim"), "{}", run.stderr);
    assert!(run.drained.is_empty() && run.restarted.is_empty());
}

#[tokio::test]
async fn rolling_restart_does_not_start_if_a_node_is_not_ready() {
    let run = run_rolling_restart(|mock| mock.unready_node = Some("c")).await;
    assert_eq!(run.code, Some(3));
    assert!(run.stderr.contains("c: sick"), "{}", run.stderr);
    assert!(run.drained.is_empty() && run.restarted.is_empty());
}

#[tokio::test]
async fn refused_drain_stops_the_rolling_restart_with_its_reason() {
    let run = run_rolling_restart(|mock| mock.refusals = 2).await;
    assert_eq!(run.code, Some(3));
    assert!(run.stderr.contains("node b is draining"), "{}", run.stderr);
    assert!(run.restarted.is_empty());
}

#[tokio::test]
async fn single_refusal_does_not_stop_the_rolling_restart() {
    for in_place in [false, true] {
        let run = run_rolling_restart(|mock| {
            mock.in_place = in_place;
            mock.refusals = 1;
        })
        .await;
        assert_eq!(run.code, Some(0), "{}", run.stderr);
        assert_eq!(run.stderr.matches("; trying once more").count(), 1, "{}", run.stderr);
        assert_eq!(if in_place { run.upgraded } else { run.restarted }, ["b", "c", "a"]);
    }
}

#[tokio::test]
async fn rolling_restart_stops_if_a_node_does_not_come_back() {
    let run = run_rolling_restart(|mock| mock.lost_node = Some("c")).await;
    assert_eq!(run.code, Some(1));
    assert!(run.stderr.contains("stopped at c"), "{}", run.stderr);
    assert_eq!(run.restarted, ["b", "c"], "the leader was not touched");
    assert!(
        run.stderr.contains("c is not in service") && run.stderr.contains("see its log, and start it if it is down"),
        "{}",
        run.stderr
    );
}

#[tokio::test]
async fn node_left_draining_is_reported_with_the_undrain_command() {
    let run = run_rolling_restart(|mock| mock.script_fails_on = Some("c")).await;
    assert_eq!(run.code, Some(1));
    assert_eq!((run.drained, run.restarted), (vec!["b".to_owned(), "c".to_owned()], vec!["b".to_owned()]));
    assert!(run.stderr.contains("stopped at c") && run.stderr.contains("c is still draining"), "{}", run.stderr);
    assert!(run.stderr.contains("\"moim undrain c --admin 127.0.0.1:"), "{}", run.stderr);
}

#[tokio::test]
async fn interrupt_reports_the_state_of_the_current_node() {
    for signal in ["INT", "TERM"] {
        let run = run_rolling_restart(|mock| {
            mock.interrupt_during = Some("c");
            mock.interrupt_signal = signal;
        })
        .await;
        assert_eq!(run.code, Some(1), "{}", run.stderr);
        assert!(
            run.stderr.contains("stopped at c: it was interrupted") && run.stderr.contains("moim undrain c"),
            "{}",
            run.stderr
        );
        assert_eq!((run.drained, run.restarted), (vec!["b".to_owned(), "c".to_owned()], vec!["b".to_owned()]));
    }
}

#[tokio::test]
async fn sigint_between_two_node_restarts_is_not_lost() {
    let run = run_rolling_restart(|mock| mock.interrupt_after = Some("b")).await;
    assert_eq!(run.code, Some(1), "{}", run.stderr);
    assert!(run.stderr.contains("it was interrupted") && run.stderr.contains("is in service"), "{}", run.stderr);
    assert_eq!(run.restarted, ["b"]);
}

#[tokio::test]
async fn rolling_restart_refuses_a_cluster_without_a_spare_voter() {
    let run = run_rolling_restart(|mock| mock.learner = Some("c")).await;
    assert_eq!(run.code, Some(3));
    assert!(run.stderr.contains("only 2 voters") && run.stderr.contains("moim node promote c"), "{}", run.stderr);
    assert!(run.drained.is_empty());
}
