//! `moim dev --worker`: runs and redeploys the user's Socket.IO app, and reports how each deploy affected its clients.
//!
//! ```text
//! start a new process ─▶ all nodes list it as ready ─▶ the balancer sends it the pages ─▶ SIGTERM to the old one
//! ```
//!
//! `--stop-first` moves the last step to the start.

mod dependencies;
mod deploy_trigger;
mod process_group;
mod program;
mod source_watcher;

use std::{
    future::pending,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use tokio::{
    net::TcpStream,
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use self::{deploy_trigger::DeployTrigger, process_group::ProcessGroup, program::WorkerProgram};
use super::{balancer::AppState, bind_loopback_port, cluster::DevCluster, node::describe_exit_status};
use crate::{
    cli::{CliError, ClientCounts, print_stdout},
    config::value::duration,
    workers::status::{WorkerPhase, WorkerStop},
};

const WORKER_READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a replaced process to exit. It has 8 s to move its clients.
const WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the last process to exit. It is short because no other process could take over its clients.
const LAST_WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the new process to take over the clients that the old one released.
const MOVES_TIMEOUT: Duration = Duration::from_secs(10);
const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Args, Clone, Copy)]
pub struct DeployOptions {
    /// With --worker: redeploy this long after each deploy ends, such as 5s, instead of on file changes
    #[arg(long, value_name = "DURATION", requires = "worker", value_parser = parse_deploy_interval)]
    deploy_every: Option<Duration>,
    /// With --worker: stop the old process before the new one starts, if only one instance of the app may run
    #[arg(long, requires = "worker")]
    stop_first: bool,
}

fn parse_deploy_interval(text: &str) -> Result<Duration, String> {
    match duration::parse(text)? {
        Duration::ZERO => Err("the interval must be longer than 0; write for example 5s".to_owned()),
        interval => Ok(interval),
    }
}

pub struct DevWorker {
    program: WorkerProgram,
    options: DeployOptions,
    cluster: Arc<DevCluster>,
    current: Option<WorkerProcess>,
    /// The process that was sent SIGTERM. It is kept here so that Ctrl-C during a deploy does not kill it at once.
    stopping: Option<WorkerProcess>,
    /// The name of the process that last exited, until a deploy has reported what happened to its clients.
    last_exited: Option<String>,
    state: watch::Sender<AppState>,
    start_count: u64,
    totals: DeployTotals,
}

#[derive(Default)]
struct DeployTotals {
    /// Successful deploys, excluding the initial start.
    done: u64,
    failed: u64,
    clients: ClientCounts,
}

struct WorkerProcess {
    name: String,
    address: SocketAddr,
    group: ProcessGroup,
}

impl DevWorker {
    /// Also installs the app's missing packages.
    pub async fn prepare(path: &Path, options: DeployOptions, cluster: Arc<DevCluster>) -> Result<Self, CliError> {
        let program = WorkerProgram::find(path).map_err(|why| CliError::Usage(format!("--worker: {why}")))?;
        dependencies::install_missing_packages(&program).await?;
        Ok(Self {
            program,
            options,
            cluster,
            current: None,
            stopping: None,
            last_exited: None,
            state: watch::Sender::new(AppState::Starting),
            start_count: 0,
            totals: DeployTotals::default(),
        })
    }

    pub fn state(&self) -> watch::Receiver<AppState> {
        self.state.subscribe()
    }

    pub fn deploy_interval(&self) -> Option<Duration> {
        self.options.deploy_every
    }

    pub fn directory(&self) -> &Path {
        &self.program.directory
    }

    /// Deploys the app now, and again on each [`DeployTrigger`] or Enter. Never returns.
    pub async fn supervise(&mut self, mut enter: Option<mpsc::Receiver<()>>) {
        let mut trigger = DeployTrigger::new(self.deploy_interval(), self.directory());
        loop {
            self.deploy().await;
            let deploy_end = Instant::now();
            loop {
                tokio::select! {
                    () = trigger.due(deploy_end) => break,
                    Some(()) = async { enter.as_mut()?.recv().await } => break,
                    () = self.watch_for_crash() => {}
                }
            }
        }
    }

    /// With `--deploy-every`, prints a summary of all deploys.
    pub fn print_totals(&self) {
        if self.deploy_interval().is_some() {
            let DeployTotals { done, failed, clients } = &self.totals;
            print_stdout(&format!("Deploys in total: {done} done, {failed} failed. {}.\n", clients.summary()));
        }
    }

    pub async fn stop(self) {
        let exits = async {
            if let Some(mut process) = self.current {
                process.group.terminate().await;
            }
            if let Some(mut process) = self.stopping {
                _ = process.group.wait().await;
            }
        };
        _ = timeout(LAST_WORKER_STOP_TIMEOUT, exits).await;
    }

    /// Waits for the current process to exit by itself, then marks the app as down and reports it.
    async fn watch_for_crash(&mut self) {
        let Some(process) = &mut self.current else { return pending().await };
        let ended = describe_exit_status(&process.group.wait().await);
        let until = match self.options.deploy_every {
            Some(_) => "the next deploy",
            None => "you change a file, or press Enter",
        };
        self.state.send_replace(AppState::Down);
        print_stdout(&format!("{} {ended}. Clients wait until {until}.\n", process.name));
        self.last_exited = self.current.take().map(|process| process.name);
    }

    async fn deploy(&mut self) {
        self.start_count += 1;
        let name = format!("worker{}", self.start_count);
        let started = Instant::now();
        if self.options.stop_first || self.current.is_none() {
            self.state.send_replace(AppState::Starting);
            self.replace_current(None).await;
        }

        let new = match self.start_process(&name).await {
            Ok(new) => new,
            Err(why) => return self.record_failure(&name, &why),
        };
        if TcpStream::connect(new.address).await.is_err() {
            print_stdout(&format!(
                "{name} does not listen on process.env.PORT at 127.0.0.1, so its pages are not served.\n"
            ));
        }

        self.state.send_replace(AppState::Running(new.address));
        self.replace_current(Some(new)).await;

        // The predecessor was stopped above or has crashed. The first successful start has none.
        let Some(old) = self.last_exited.take() else {
            print_stdout(&format!("{name} is ready.\n"));
            return;
        };
        let outcome = self.record_clients_of(&old).await;
        self.totals.done += 1;
        let seconds = started.elapsed().as_secs_f64();
        print_stdout(&format!("Deployed in {seconds:.1} s: {name} has replaced {old}. {outcome}"));
    }

    fn record_failure(&mut self, name: &str, why: &str) {
        self.totals.failed += 1;
        let meanwhile = match &self.current {
            Some(old) => format!("{} keeps running.", old.name),
            None => {
                self.state.send_replace(AppState::Down);
                "No process runs, so clients wait.".to_owned()
            }
        };
        let next = match &self.options.deploy_every {
            Some(interval) => format!("The next deploy begins in {}.", duration::show(interval)),
            None => "The next change deploys again.".to_owned(),
        };
        print_stdout(&format!("The deploy has failed: {name} {why}.\n{meanwhile} {next}\n"));
    }

    /// Adds an exited process's clients to the totals, and returns lines that describe them.
    async fn record_clients_of(&mut self, name: &str) -> String {
        let Some(stops) = self.wait_for_stop_reports(name).await else {
            return "The nodes did not report what happened to its clients.\n".to_owned();
        };
        let mut clients = ClientCounts::default();
        for stop in stops {
            clients.add(&stop);
            // Leave out clients that are still moving, because their outcome is never read.
            self.totals.clients.add(&WorkerStop { moving: 0, ..stop });
        }
        format!("{}.\n{}", clients.summary(), clients.reason_lines())
    }

    /// Waits until the process has disconnected from all nodes and none of its clients is still moving. Returns the
    /// nodes' latest reports on those clients, even after [`MOVES_TIMEOUT`].
    async fn wait_for_stop_reports(&self, name: &str) -> Option<Vec<WorkerStop>> {
        let mut latest_stops = None;
        let polling = async {
            loop {
                if let Ok(cluster) = self.cluster.admin().cluster_status().await {
                    let statuses: Vec<_> = cluster.nodes.iter().flat_map(|node| &node.workers).collect();
                    let all_nodes_responded = statuses.len() == cluster.nodes.len();
                    let is_connected =
                        statuses.iter().flat_map(|status| &status.connected).any(|link| link.name == name);
                    // An app that forks has several workers with this name.
                    let all_stops = statuses.iter().flat_map(|status| &status.stops);
                    let stops: Vec<_> = all_stops.filter(|stop| stop.name == name).cloned().collect();
                    let all_clients_settled = stops.iter().all(|stop| stop.moving == 0);
                    latest_stops = Some(stops);
                    if all_nodes_responded && !is_connected && all_clients_settled {
                        return;
                    }
                }
                sleep(WORKER_POLL_INTERVAL).await;
            }
        };
        _ = timeout(MOVES_TIMEOUT, polling).await;
        latest_stops
    }

    /// Starts a process and waits until it is ready. The error completes a sentence that starts with `name`.
    async fn start_process(&self, name: &str) -> Result<WorkerProcess, String> {
        let any_free_port = 0;
        let address = bind_loopback_port(any_free_port).await.ok().and_then(|listener| listener.local_addr().ok());
        let address = address.ok_or("found no free port")?;

        let mut command = self.program.command();
        command.env("MOIM_NODES", self.cluster.admin().to_string()).env("MOIM_WORKER_NAME", name);
        // An inherited `MOIM_TOKEN` is meant for another cluster, and `MOIM_ENABLED` for the app's unit tests.
        command.env("PORT", address.port().to_string()).env_remove("MOIM_TOKEN").env_remove("MOIM_ENABLED");

        let mut group = ProcessGroup::spawn(command).map_err(|error| describe_exit_status(&Err(error)))?;
        tokio::select! {
            ended = group.wait() => Err(describe_exit_status(&ended)),
            () = wait_for_phase(&self.cluster, name, Some(WorkerPhase::Ready)) => {
                Ok(WorkerProcess { name: name.to_owned(), address, group })
            }
            () = sleep(WORKER_READY_TIMEOUT) => Err(format!(
                "is not ready after {} s. It must call \"await moim(io)\", and listen on process.env.PORT within that time",
                WORKER_READY_TIMEOUT.as_secs()
            )),
        }
    }

    /// Makes `new` the current process, and then stops the previous one, if there is one.
    async fn replace_current(&mut self, new: Option<WorkerProcess>) {
        self.stopping = std::mem::replace(&mut self.current, new);
        let Some(old) = &mut self.stopping else { return };
        let exit = async {
            old.group.terminate().await;
            // A wrapper such as npx may exit while the app is still moving its clients.
            let disconnected = None;
            wait_for_phase(&self.cluster, &old.name, disconnected).await;
        };
        if timeout(WORKER_STOP_TIMEOUT, exit).await.is_err() {
            print_stdout(&format!("{} did not exit after SIGTERM; killing it.\n", old.name));
        }
        self.last_exited = self.stopping.take().map(|process| process.name);
    }
}

/// Waits until every ready node reports this phase for the worker. `None` means that it has disconnected.
async fn wait_for_phase(cluster: &DevCluster, name: &str, phase: Option<WorkerPhase>) {
    loop {
        let nodes = cluster.admin().cluster_status().await.unwrap_or_default().nodes;
        let reports = nodes.iter().filter(|node| node.ready == Some(true)).flat_map(|node| &node.workers);
        let phases: Vec<_> = reports
            .map(|report| report.connected.iter().find(|link| link.name == name).map(|link| link.phase))
            .collect();
        if !phases.is_empty() && phases.iter().all(|reported| *reported == phase) {
            return;
        }
        sleep(WORKER_POLL_INTERVAL).await;
    }
}
