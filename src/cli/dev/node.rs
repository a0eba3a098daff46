//! One node of `moim dev`: a child process that is restarted whenever it exits.
//!
//! The child's standard input is a pipe that this process holds but never writes to. Closing it stops the child. The
//! system closes it however this process dies, so no node is ever left behind.

use std::{
    ffi::OsString,
    fs::File,
    io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use http::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::{
    process::{Child, Command},
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::cli::{CliError, USAGE_EXIT_CODE, http_request::fetch_http_response, print_stdout};

pub const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
const DEV_NODES_READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may take to stop: slightly more than the default drain deadline of `moim dev`.
const DEV_NODE_STOP_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay before restarting a crashed node, to avoid a busy loop. A clean exit is restarted immediately.
const CRASH_RESTART_DELAY: Duration = Duration::from_secs(2);
/// An exit within this time after the start counts as a crash, rather than a requested restart.
const CRASH_UPTIME_THRESHOLD: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct DevNode {
    pub name: String,
    pub client_port: u16,
    pub admin_port: u16,
    pub peer_port: u16,
    /// This binary's path. After a rebuild, it points to the new binary.
    pub program: PathBuf,
    /// The temporary directory for logs and pid files.
    pub directory: PathBuf,
    pub data: PathBuf,
    /// All flags other than the name, data directory and ports.
    pub flags: Vec<OsString>,
    pub stop: DevNodeStopTriggers,
    /// The error with which the node has last refused its settings or its data.
    pub refusal: Arc<Mutex<Option<String>>>,
}

/// Triggers that stop a node's current process, after which it is restarted.
#[derive(Clone, Default)]
pub struct DevNodeStopTriggers {
    /// Stops the node gracefully, as an operator would: it drains first.
    pub graceful: Arc<Notify>,
    /// Kills the node, as `kill -9` does.
    pub kill: Arc<Notify>,
}

enum ProcessEnd {
    Exited(io::Result<ExitStatus>),
    ShutDown,
}

impl DevNode {
    pub fn log_path(&self) -> PathBuf {
        self.directory.join(format!("{}.log", self.name))
    }

    pub fn pid_path(&self) -> PathBuf {
        self.directory.join(format!("{}.pid", self.name))
    }

    /// Keeps the node running until `shutdown`, then stops it.
    pub async fn supervise(self, shutdown: CancellationToken) {
        while !shutdown.is_cancelled() {
            let started = Instant::now();
            let ended = match self.spawn() {
                Ok(child) => match self.run_until_exit(child, &shutdown).await {
                    ProcessEnd::Exited(ended) => ended,
                    ProcessEnd::ShutDown => return,
                },
                Err(error) => Err(error),
            };

            let is_clean_exit = matches!(&ended, Ok(status) if status.success());
            if is_clean_exit && started.elapsed() > CRASH_UPTIME_THRESHOLD {
                print_stdout(&format!("{} stopped cleanly; starting it again\n", self.name));
                continue;
            }
            print_stdout(&format!(
                "{} {}; starting it again in {} s\n",
                self.name,
                describe_exit_status(&ended),
                CRASH_RESTART_DELAY.as_secs()
            ));
            let log = read_log_tail(&self.log_path()).unwrap_or_default();
            let is_refusal = matches!(&ended, Ok(status) if status.code() == Some(USAGE_EXIT_CODE.into()));
            if is_refusal && let Some((_, error)) = format!("\n{log}").rsplit_once("\nmoim: ") {
                let previous = self.refusal.lock().replace(error.to_owned());
                if previous.as_deref() != Some(error) {
                    print_stdout(&format!("  {error}"));
                }
            } else if let Some(line) = log.lines().rfind(|line| !line.trim().is_empty()) {
                print_stdout(&format!("  its log ends: {line}\n"));
            }
            shutdown.run_until_cancelled(sleep(CRASH_RESTART_DELAY)).await;
        }
    }

    async fn run_until_exit(&self, mut child: Child, shutdown: &CancellationToken) -> ProcessEnd {
        // Take the pipe out of the child, because `wait` would close it and thereby stop the node.
        let mut stdin = child.stdin.take();
        loop {
            tokio::select! {
                ended = child.wait() => return ProcessEnd::Exited(ended),
                () = self.stop.graceful.notified() => drop(stdin.take()),
                () = self.stop.kill.notified() => {
                    _ = child.start_kill(); // Fails if the process has already exited.
                }
                () = shutdown.cancelled() => {
                    drop(stdin);
                    wait_for_exit_or_kill(child).await;
                    return ProcessEnd::ShutDown;
                }
            }
        }
    }

    fn spawn(&self) -> io::Result<Child> {
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let local = |port: u16| format!("127.0.0.1:{port}");
        let child = Command::new(&self.program)
            .arg("serve")
            .args(["--name", &self.name])
            .arg("--data")
            .arg(&self.data)
            .args([
                "--client",
                &local(self.client_port),
                "--admin",
                &local(self.admin_port),
                "--peer",
                &local(self.peer_port),
            ])
            .args(&self.flags)
            .arg("--parent-stdin")
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0) // Ctrl-C must reach only this process, which then stops the nodes.
            .kill_on_drop(true)
            .spawn()?;
        if let Some(pid) = child.id() {
            std::fs::write(self.pid_path(), format!("{pid}\n"))?;
        }
        Ok(child)
    }
}

pub fn admin_addresses(nodes: &[DevNode]) -> Vec<String> {
    nodes.iter().map(|node| format!("127.0.0.1:{}", node.admin_port)).collect()
}

pub async fn is_node_ready(port: u16) -> bool {
    let response =
        fetch_http_response(Method::GET, &format!("127.0.0.1:{port}"), "/readyz", Duration::from_secs(1)).await;
    matches!(response, Ok((StatusCode::OK, _)))
}

pub async fn wait_until_ready(nodes: &[DevNode]) -> Result<(), CliError> {
    let ready = async {
        for node in nodes {
            while !is_node_ready(node.client_port).await {
                if node.refusal.lock().is_some() {
                    return Err(CliError::Usage(format!("{} refuses to start; see above", node.name)));
                }
                sleep(READY_POLL_INTERVAL).await;
            }
        }
        Ok(())
    };
    timeout(DEV_NODES_READY_TIMEOUT, ready).await.map_err(|_| {
        let logs: Vec<String> = nodes.iter().map(|node| node.log_path().display().to_string()).collect();
        CliError::failed(format!(
            "the nodes are not ready after {} s; their logs are kept: {}",
            DEV_NODES_READY_TIMEOUT.as_secs(),
            logs.join(", ")
        ))
    })?
}

async fn wait_for_exit_or_kill(mut child: Child) {
    if timeout(DEV_NODE_STOP_TIMEOUT, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

pub fn describe_exit_status(ended: &io::Result<ExitStatus>) -> String {
    match ended {
        Ok(status) => format!("ended ({status})"),
        Err(error) => format!("could not be started ({error})"),
    }
}

/// Reads only the file's tail, because logs can be long.
fn read_log_tail(path: &Path) -> Option<String> {
    use std::io::{Read, Seek, SeekFrom};
    const TAIL_BYTES: u64 = 4096;
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES))).ok()?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail).ok()?;
    Some(String::from_utf8_lossy(&tail).into_owned())
}
