//! `moim rolling-restart` against a mock cluster: which nodes it touches, in which order, and when it stops.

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

/// Three nodes behind one admin listener. A node counts as restarted when the restart command has left a file with
/// its name.
struct Script {
    leader: &'static str,
    folder: PathBuf,
    /// Every drain and upgrade is refused.
    refuse: bool,
    /// Node that is not ready from the start.
    sick: Option<&'static str>,
    /// Node during whose restart the command is interrupted.
    interrupted: Option<&'static str>,
    /// Node whose restart command fails.
    fails: Option<&'static str>,
    /// Node after whose return the command is interrupted, while it waits for clients that do not come.
    stragglers: Option<&'static str>,
    /// Node without a vote.
    learner: Option<&'static str>,
    /// Node that never comes back from its restart.
    lost: Option<&'static str>,
    /// Node whose version cannot be upgraded in place. All others are.
    in_place_but: Option<&'static str>,
    drained: Vec<String>,
    upgraded: Vec<String>,
    /// Nobody reads what the command writes.
    unread: bool,
}

type Shared = Arc<Mutex<Script>>;

impl Script {
    fn node(&self, name: &str) -> Value {
        let upgraded = self.upgraded.iter().any(|other| other == name);
        let restarted = upgraded || self.folder.join(name).exists();
        let drained = self.drained.iter().any(|other| other == name);
        let away = restarted && self.lost == Some(name);
        let ready = self.sick != Some(name) && (restarted || !drained);
        json!({
            "id": name, "name": name, "role": if self.learner == Some(name) { "learner" } else { "voter" }, "leader": name == self.leader, "lag": 0, "version": "0.1.0",
            "ready": if away { Value::Null } else { json!(ready) }, "why": ["sick"], "draining": drained && !restarted,
            "sockets": if drained { 0 } else { 2 }, "incarnation": 1 + u64::from(restarted && !away),
            "max_level": self.in_place_but.map(|_| 2 + u64::from(restarted)),
            "upgraded": upgraded.then(|| json!({ "kept": 2, "closed": 0, "silence_ms": 7 })),
        })
    }
}

async fn cluster(State(script): State<Shared>) -> Json<Value> {
    let script = script.lock().await;
    let nodes = ["a", "b", "c"].map(|name| script.node(name));
    Json(json!({ "term": 1, "applied": 9, "level": 2, "nodes": nodes }))
}

async fn drain(State(script): State<Shared>, Path(name): Path<String>) -> (StatusCode, Json<Value>) {
    let mut script = script.lock().await;
    if script.refuse {
        let error = json!({ "error": { "code": "drain_refused", "message": "node b is draining" } });
        return (StatusCode::CONFLICT, Json(error));
    }
    script.drained.push(name);
    (StatusCode::OK, Json(json!({})))
}

async fn upgrade(State(script): State<Shared>, Path(name): Path<String>) -> (StatusCode, Json<Value>) {
    let mut script = script.lock().await;
    let refused = |code, why| (StatusCode::CONFLICT, Json(json!({ "error": { "code": code, "message": why } })));
    if script.refuse {
        return refused("refused", "/bin/moim is not moim");
    }
    if script.in_place_but == Some(&name) {
        return refused("needs_restart", "its version cannot be upgraded in place");
    }
    script.upgraded.push(name);
    // The response of a node may be lost with its process.
    let status = if script.upgraded.len() == 1 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    (status, Json(json!({ "ok": true })))
}

#[derive(serde::Deserialize)]
struct After {
    after: usize,
}

/// Gaps of two clients for each drain: one of 100 ms, and one of the drain's number times 1,000 ms.
async fn gaps(State(script): State<Shared>, Query(After { after }): Query<After>) -> Json<Value> {
    let script = script.lock().await;
    let position = script.drained.len();
    let gaps: Vec<Value> = (after + 1..=position)
        .flat_map(|n| [json!({ "sid": "x", "ms": 100 }), json!({ "sid": "y", "ms": n * 1000 })])
        .collect();
    let resumed = if script.stragglers.is_some() { 0 } else { gaps.len() };
    Json(json!({ "position": position, "applied": 0, "resumed": resumed, "fresh": 0, "gaps": gaps }))
}

struct Run {
    code: Option<i32>,
    out: String,
    error: String,
    drained: Vec<String>,
    restarted: Vec<String>,
    upgraded: Vec<String>,
}

async fn run(change: impl FnOnce(&mut Script)) -> Run {
    let folder = tempfile::tempdir().expect("a folder");
    let mut script = Script {
        leader: "a",
        folder: folder.path().to_path_buf(),
        refuse: false,
        sick: None,
        interrupted: None,
        fails: None,
        stragglers: None,
        learner: None,
        lost: None,
        in_place_but: None,
        unread: false,
        drained: Vec::new(),
        upgraded: Vec::new(),
    };
    change(&mut script);
    let [fails, interrupted, stragglers] =
        [script.fails, script.interrupted, script.stragglers].map(Option::unwrap_or_default);
    let unread = script.unread;
    let in_place = script.in_place_but.map(|_| "--in-place");
    let shared = Arc::new(Mutex::new(script));
    let routes = Router::new()
        .route("/v1/cluster", get(cluster))
        .route("/v1/gaps", get(gaps))
        .route("/v1/nodes/{name}/drain", post(drain))
        .route("/v1/nodes/{name}/upgrade", post(upgrade))
        .with_state(shared.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let _server = AbortOnDropHandle::new(tokio::spawn(async move { axum::serve(listener, routes).await }));

    let restart = format!(
        "test {{name}} != '{interrupted}' || {{ kill -INT $PPID; exec sleep 30; }}; \
         test {{name}} != '{stragglers}' || {{ sleep 0.5; kill -INT $PPID; }} >&- 2>&- & \
         test {{name}} != '{fails}' && echo {{name}} >> {0}/order && touch {0}/{{name}}",
        folder.path().display()
    );
    let out = || match unread {
        true => Stdio::from(std::io::pipe().expect("a pipe").1),
        false => Stdio::piped(),
    };
    let output = Command::new(env!("CARGO_BIN_EXE_moim"))
        .args(["rolling-restart", "--json", "--timeout", "1", "--admin", &address, "--restart", &restart])
        .args(in_place)
        .stdin(Stdio::null())
        .stdout(out())
        .stderr(out())
        .output()
        .await
        .expect("the binary runs");
    let order = std::fs::read_to_string(folder.path().join("order")).unwrap_or_default();
    let script = shared.lock().await;
    Run {
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        error: String::from_utf8_lossy(&output.stderr).into_owned(),
        drained: script.drained.clone(),
        upgraded: script.upgraded.clone(),
        restarted: order.lines().map(str::to_string).collect(),
    }
}

#[tokio::test]
async fn each_node_is_drained_then_restarted_and_the_leader_is_last() {
    let run = run(|_| {}).await;
    assert_eq!(run.code, Some(0), "{}", run.error);
    assert_eq!(run.drained, ["b", "c", "a"]);
    assert_eq!(run.restarted, ["b", "c", "a"]);
    let report: Value = serde_json::from_str(&run.out).expect("JSON");
    assert_eq!((&report["moved"], &report["recovered"]), (&json!(6), &json!(6)));
    assert_eq!(report["gap_ms"], json!({ "p50": 100, "p99": 3000, "max": 3000 }));
    assert_eq!(report["nodes"][1]["gap_ms"]["max"], 2000, "a step counts its own clients only");
}

#[tokio::test]
async fn a_reader_that_has_gone_does_not_stop_it_in_the_middle() {
    let run = run(|script| script.unread = true).await;
    assert_eq!((run.code, run.restarted.len()), (Some(0), 3));
}

#[tokio::test]
async fn a_node_that_cannot_be_upgraded_in_place_is_restarted() {
    let run = run(|script| script.in_place_but = Some("c")).await;
    assert_eq!(run.code, Some(0), "{}", run.error);
    assert_eq!((run.upgraded, run.restarted), (vec!["b".to_owned(), "a".to_owned()], vec!["c".to_owned()]));
    assert!(run.error.contains("c: its version cannot be upgraded in place; it is restarted instead"), "{}", run.error);
    assert!(run.error.contains("a: the last node with the older version"), "{}", run.error);
    assert_eq!(run.error.matches("no node can go back").count(), 1, "{}", run.error);
    let report: Value = serde_json::from_str(&run.out).expect("JSON");
    assert_eq!(report["nodes"][0]["in_place"], json!({ "kept": 2, "closed": 0, "silence_ms": 7 }));
    assert!(report["nodes"][1]["in_place"].is_null());
}

#[tokio::test]
async fn a_new_program_that_does_not_run_is_not_tried_by_a_restart() {
    let run = run(|script| (script.in_place_but, script.refuse) = (Some("c"), true)).await;
    assert_eq!(run.code, Some(3));
    assert!(run.error.contains("refused: b: /bin/moim is not moim"), "{}", run.error);
    assert!(run.drained.is_empty() && run.restarted.is_empty());
}

#[tokio::test]
async fn nothing_is_touched_when_a_node_is_not_ready() {
    let run = run(|script| script.sick = Some("c")).await;
    assert_eq!(run.code, Some(3));
    assert!(run.error.contains("c: sick"), "{}", run.error);
    assert!(run.drained.is_empty() && run.restarted.is_empty());
}

#[tokio::test]
async fn a_refused_drain_stops_with_its_reason() {
    let run = run(|script| script.refuse = true).await;
    assert_eq!(run.code, Some(3));
    assert!(run.error.contains("node b is draining"), "{}", run.error);
    assert!(run.restarted.is_empty());
}

#[tokio::test]
async fn a_node_that_does_not_come_back_stops_the_rest() {
    let run = run(|script| script.lost = Some("c")).await;
    assert_eq!(run.code, Some(1));
    assert!(run.error.contains("stopped at c"), "{}", run.error);
    assert_eq!(run.restarted, ["b", "c"], "the leader was not touched");
    assert!(
        run.error.contains("c is not in service: see its log, start it if it is down, and run this again"),
        "{}",
        run.error
    );
}

#[tokio::test]
async fn a_node_that_is_left_draining_is_named_with_the_way_back() {
    let run = run(|script| script.fails = Some("c")).await;
    assert_eq!(run.code, Some(1));
    assert_eq!((run.drained, run.restarted), (vec!["b".to_owned(), "c".to_owned()], vec!["b".to_owned()]));
    assert!(run.error.contains("stopped at c") && run.error.contains("c is still draining"), "{}", run.error);
    assert!(run.error.contains("\"moim undrain c --admin 127.0.0.1:"), "{}", run.error);
}

#[tokio::test]
async fn who_is_interrupted_says_how_the_node_is_left() {
    let run = run(|script| script.interrupted = Some("c")).await;
    assert_eq!(run.code, Some(1), "{}", run.error);
    assert!(
        run.error.contains("stopped at c: it was interrupted") && run.error.contains("moim undrain c"),
        "{}",
        run.error
    );
    assert_eq!((run.drained, run.restarted), (vec!["b".to_owned(), "c".to_owned()], vec!["b".to_owned()]));
}

#[tokio::test]
async fn an_interrupt_between_two_nodes_is_not_lost() {
    let run = run(|script| script.stragglers = Some("b")).await;
    assert_eq!(run.code, Some(1), "{}", run.error);
    assert!(run.error.contains("it was interrupted") && run.error.contains("is in service"), "{}", run.error);
    assert_eq!(run.restarted, ["b"]);
}

#[tokio::test]
async fn a_cluster_that_can_spare_nobody_is_not_touched() {
    let run = run(|script| script.learner = Some("c")).await;
    assert_eq!(run.code, Some(3));
    assert!(run.error.contains("of 2 voters none can be spared"), "{}", run.error);
    assert!(run.drained.is_empty());
}
