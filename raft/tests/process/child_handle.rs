//! Runs nodes as child processes, so that tests can kill, pause and isolate them like real ones.
//!
//! A node is this test binary, started again to run [`CHILD_ENTRY_TEST_NAME`] with [`NODE_ADDR_VAR`] set.
//!
//! Requests and responses are lines on the child's stdin and stdout, matched by a leading number: `7 hash 812` gets
//! `@7 ok …` or `@7 no …`. [`child_node`] lists all requests. Invariants:
//!
//! * A response cannot come from the wrong node, because each node has a private pipe and opens its own listener.
//! * A node exits with its parent, however the parent dies, because its stdin closes. If the node is paused, the kernel
//!   wakes it with `SIGHUP`, because it leads an orphaned process group.
//! * Nothing that a node printed is lost: [`NodeProcess::wait_for_exit`] reads the pipe to its end.

use std::{
    collections::HashMap,
    process::{ExitStatus, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, Command},
    sync::oneshot,
    task::JoinHandle,
    time::timeout,
};

use crate::{
    child_node,
    signals::{Signal, send_signal},
};

/// The environment variable that makes a process a node. Its value is the listen address.
pub const NODE_ADDR_VAR: &str = "MOIM_PROCESS_NODE";
/// The name of the test that turns this binary into a node.
pub const CHILD_ENTRY_TEST_NAME: &str = "process_node";
/// Timeout for every wait. Only a test that hangs should reach it.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// If this process was started as a node, runs the node and never returns.
pub fn run_node_if_child() {
    if let Ok(listen) = std::env::var(NODE_ADDR_VAR) {
        child_node::run_child_node(&listen);
    }
}

pub struct NodeProcess {
    pub pid: u32,
    pub addr: String,
    child: Child,
    stdin: tokio::sync::Mutex<ChildStdin>,
    next_request_id: AtomicU64,
    pending: PendingChildRequests,
    reader: JoinHandle<()>,
}

type PendingChildRequests = Arc<Mutex<HashMap<u64, oneshot::Sender<Result<String, String>>>>>;

impl NodeProcess {
    /// Starts a node and waits until it listens on `listen` (port 0 for any free port). Lines that are not responses go
    /// to `on_event`.
    pub async fn spawn(listen: &str, on_event: impl Fn(&str) + Send + 'static) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", CHILD_ENTRY_TEST_NAME, "--ignored", "--nocapture"])
            .env(NODE_ADDR_VAR, listen)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .expect("this program can be started again");
        let (listening, address) = oneshot::channel();
        let pending = PendingChildRequests::default();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let reader = tokio::spawn(read_child_output(lines, pending.clone(), listening, on_event));
        let addr = timeout(WAIT_TIMEOUT, address).await.expect("it starts in time").expect("it listens");
        let pid = child.id().unwrap();
        let stdin = tokio::sync::Mutex::new(child.stdin.take().unwrap());
        Self { pid, addr, child, stdin, next_request_id: AtomicU64::new(1), pending, reader }
    }

    /// Sends a request and waits for the response. Fails if the node refuses, is gone, or does not respond in time.
    pub async fn request(&self, request: &str) -> Result<String, String> {
        let number = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.pending.lock().unwrap().insert(number, sender);
        let line = format!("{number} {request}\n");
        if let Err(e) = self.stdin.lock().await.write_all(line.as_bytes()).await {
            return Err(format!("it is gone: {e}"));
        }
        // When the node exits, its pipe is closed, and the reader drops all pending requests.
        match timeout(WAIT_TIMEOUT, receiver).await {
            Ok(response) => response.unwrap_or_else(|_| Err("it is gone".to_owned())),
            Err(_) => Err(format!("`{request}` got no response in time")),
        }
    }

    /// Sends a request without waiting for its response. A node that is gone is not an error here.
    pub async fn send(&self, request: &str) {
        let number = self.next_request_id.fetch_add(1, Ordering::Relaxed);
        _ = self.stdin.lock().await.write_all(format!("{number} {request}\n").as_bytes()).await;
    }

    pub fn signal(&self, signal: Signal) {
        send_signal(self.pid, signal);
    }

    /// Kills the node like `kill -9`, and waits until all its output has been read.
    pub async fn kill(mut self) {
        _ = self.child.start_kill(); // It may already have exited.
        self.wait_for_exit().await;
    }

    /// Waits until the node has exited and all its output has been read.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let status = timeout(WAIT_TIMEOUT, self.child.wait()).await.expect("it ends in time").unwrap();
        timeout(WAIT_TIMEOUT, &mut self.reader).await.expect("its pipe is closed").unwrap();
        status
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }
}

async fn read_child_output(
    mut lines: tokio::io::Lines<BufReader<tokio::process::ChildStdout>>,
    pending: PendingChildRequests,
    listening: oneshot::Sender<String>,
    on_event: impl Fn(&str),
) {
    let mut listening = Some(listening);
    while let Ok(Some(line)) = lines.next_line().await {
        // libtest prints on the same pipe.
        let Some(line) = line.strip_prefix(child_node::CHILD_OUTPUT_PREFIX) else { continue };
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word.parse::<u64>() {
            Ok(number) => {
                let Some(sender) = pending.lock().unwrap().remove(&number) else { continue };
                let (status, text) = rest.split_once(' ').unwrap_or((rest, ""));
                _ = sender.send(if status == "ok" { Ok(text.to_owned()) } else { Err(text.to_owned()) });
            }
            Err(_) if word == "listening" => {
                if let Some(sender) = listening.take() {
                    _ = sender.send(rest.to_owned());
                }
            }
            Err(_) => on_event(line),
        }
    }
    pending.lock().unwrap().clear();
}

/// Finds the value of `key` in a line of space-separated `key=value` pairs.
pub fn find_key_value<'a>(words: &'a str, key: &str) -> Option<&'a str> {
    words.split(' ').find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
}

/// Like [`find_key_value`], but parses the value. A missing or malformed value is a bug in the harness.
#[track_caller]
pub fn parse_key_value<T: std::str::FromStr>(words: &str, key: &str) -> T {
    let value = find_key_value(words, key).and_then(|value| value.parse().ok());
    value.unwrap_or_else(|| panic!("no usable `{key}` in `{words}`"))
}
