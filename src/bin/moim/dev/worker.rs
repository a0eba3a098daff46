//! `moim dev --worker`: runs the user's Socket.IO program, and deploys it whenever a source file changes.
//!
//! ```text
//! start a new process ─▶ all nodes list it as ready ─▶ the balancer sends it the pages ─▶ SIGTERM to the old one
//! ```

mod dependencies;
mod process_group;
mod program;
mod source_watcher;

use std::{
    future::pending,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use moim::workers::status::WorkerPhase;
use tokio::{
    net::TcpStream,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use self::{process_group::ProcessGroup, program::WorkerProgram, source_watcher::SourceWatcher};
use super::{bind_loopback_port, node::describe_exit_status};
use crate::cli::{AdminClient, CliError, print_stdout};

const WORKER_READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a replaced process to exit. It has 8 s to move its clients.
const WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the last process to exit. No other one could take its clients.
const LAST_WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(2);
const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct DevWorker {
    program: WorkerProgram,
    admin: AdminClient,
    current: Option<WorkerProcess>,
    /// Address of the current process, for the balancer.
    address: watch::Sender<Option<SocketAddr>>,
    start_count: u64,
}

struct WorkerProcess {
    name: String,
    address: SocketAddr,
    group: ProcessGroup,
}

impl DevWorker {
    /// Finds the program at `path`, and installs the packages that it lacks.
    pub async fn prepare(path: &Path, admin: AdminClient) -> Result<Self, CliError> {
        let program = WorkerProgram::find(path).map_err(|why| CliError::Usage(format!("--worker: {why}")))?;
        dependencies::install_missing_packages(&program).await?;
        Ok(Self { program, admin, current: None, address: watch::Sender::default(), start_count: 0 })
    }

    pub fn address(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.address.subscribe()
    }

    pub fn folder(&self) -> &Path {
        &self.program.folder
    }

    /// Deploys the program now, and again at each change or Enter. Never returns.
    pub async fn supervise(&mut self, mut enter: Option<mpsc::Receiver<()>>) {
        let mut sources = SourceWatcher::new(self.folder());
        self.deploy().await;
        loop {
            tokio::select! {
                () = sources.changed() => self.deploy().await,
                Some(()) = async { enter.as_mut()?.recv().await } => self.deploy().await,
                () = self.report_exit() => {}
            }
        }
    }

    pub async fn stop(self) {
        if let Some(mut process) = self.current {
            _ = timeout(LAST_WORKER_STOP_TIMEOUT, process.group.terminate()).await;
        }
    }

    /// Waits until the current process ends by itself.
    async fn report_exit(&mut self) {
        let Some(process) = &mut self.current else { return pending().await };
        let ended = describe_exit_status(&process.group.wait().await);
        print_stdout(&format!("{} {ended}. Clients wait until you change a file, or press Enter.\n", process.name));
        self.current = None;
        self.address.send_replace(None);
    }

    async fn deploy(&mut self) {
        self.start_count += 1;
        let (name, started) = (format!("worker{}", self.start_count), Instant::now());
        let new = match self.start_process(&name).await {
            Ok(new) => new,
            Err(why) => {
                let old = self.current.as_ref().map(|old| format!("{} keeps running. ", old.name)).unwrap_or_default();
                return print_stdout(&format!(
                    "The deploy has failed: {name} {why}.\n{old}The next change deploys again.\n"
                ));
            }
        };
        if TcpStream::connect(new.address).await.is_err() {
            print_stdout(&format!(
                "{name} does not listen on process.env.PORT at 127.0.0.1, so its pages are not served.\n"
            ));
        }
        self.address.send_replace(Some(new.address));
        let Some(mut old) = self.current.replace(new) else { return print_stdout(&format!("{name} is ready.\n")) };
        if timeout(WORKER_STOP_TIMEOUT, self.stop_process(&mut old)).await.is_err() {
            print_stdout(&format!("{} has not exited after SIGTERM, and is killed.\n", old.name));
        }
        print_stdout(&format!(
            "Deployed in {:.1} s: {name} has replaced {}.\n",
            started.elapsed().as_secs_f64(),
            old.name
        ));
    }

    /// Starts a process, and waits until it is ready. An error continues a sentence that begins with `name`.
    async fn start_process(&self, name: &str) -> Result<WorkerProcess, String> {
        let address = bind_loopback_port(0).await.ok().and_then(|listener| listener.local_addr().ok());
        let address = address.ok_or("found no free port")?;
        let mut command = self.program.command();
        command.env("MOIM_NODES", self.admin.to_string()).env("MOIM_WORKER_NAME", name);
        // A token in this environment belongs to another cluster, and the switch to the program's unit tests.
        command.env("PORT", address.port().to_string()).env_remove("MOIM_TOKEN").env_remove("MOIM_ENABLED");
        let mut group = ProcessGroup::spawn(command).map_err(|error| describe_exit_status(&Err(error)))?;
        tokio::select! {
            ended = group.wait() => Err(describe_exit_status(&ended)),
            () = self.wait_for_phase(name, Some(WorkerPhase::Ready)) => Ok(WorkerProcess { name: name.to_owned(), address, group }),
            () = sleep(WORKER_READY_TIMEOUT) => Err(format!(
                "is not ready after {} s. It must call \"await moim(io)\", and listen on process.env.PORT",
                WORKER_READY_TIMEOUT.as_secs()
            )),
        }
    }

    async fn stop_process(&self, process: &mut WorkerProcess) {
        process.group.terminate().await;
        // A wrapper such as npx may exit while the program still moves its clients.
        self.wait_for_phase(&process.name, None).await;
    }

    /// Waits until the worker has this phase on every ready node. `None` stands for no link.
    async fn wait_for_phase(&self, name: &str, phase: Option<WorkerPhase>) {
        loop {
            let nodes = self.admin.cluster_status().await.unwrap_or_default().nodes;
            let reports = nodes.iter().filter(|node| node.ready == Some(true)).flat_map(|node| &node.workers);
            let mut links = reports.map(|report| report.connected.iter().find(|link| link.name == name)).peekable();
            if links.peek().is_some() && links.all(|link| link.map(|link| link.phase) == phase) {
                return;
            }
            sleep(WORKER_POLL_INTERVAL).await;
        }
    }
}
