//! `moim dev`: starts a whole cluster on this machine, to try things out.
//!
//! The nodes are real processes of this same binary, so that one can be killed. The small [`balancer`] is in front of
//! them. Everything ends with this process, however it ends. Only `--data` keeps the data.

mod balancer;
mod data_directory;
mod keyboard;
mod node;
mod page_buttons;
mod registry;
mod worker;

use std::{
    ffi::OsString,
    io, iter,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use http::{Method, StatusCode};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub use self::registry::{RunningDevCluster, running_dev_clusters};
use self::{
    balancer::ProgramRoute,
    node::{DevNode, DevNodeStopTriggers},
    worker::{DeployOptions, DevWorker},
};
use super::{
    AdminClient, AdminConnectionArgs, CliError, DevMode, RestartMethods, SettingsArgs, can_spare_voter,
    http_request::fetch_http_response, pluralize, print_stdout, restart_all_nodes, shell_quote, upgrade_at_address,
};
use crate::{
    client::ClientPath,
    config::{
        FullConfig,
        value::{duration, url_path},
    },
    node::upgrade::{program_check_and_exec::UpgradableProgram, successor_record::check_system_support},
    web::is_browser_blocked_port,
};

/// Largest number of nodes with which the three ranges of ports do not overlap.
const NODES_MAX: u16 = 9;
const NODES_DEFAULT: u16 = 3;
const DEV_CLUSTER_READY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
#[command(after_help = "\
Unless a file or a variable says otherwise, the nodes trust every client (auth = \"open\"), allow everything (can = \"all\") \
and drain quickly.

Examples:
  moim dev                          three nodes; open http://127.0.0.1:3000
  moim dev --data .moim --config moim.toml
                                    keep the data, and use your settings
  moim dev --worker server.js       your Socket.IO app, deployed as you save
  moim dev --worker . --deploy-every 5s
                                    see what deploys do to its clients
  moim dev --nodes 5 --port 4000    clients at 4001…, admin at 4101…, peers at 4201…
  MOIM_HISTORY_TTL=30d moim dev     the nodes take settings from MOIM_ variables")]
pub struct DevClusterCommand {
    /// Keep the cluster's data in this directory [default: a temporary one, deleted on exit]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// TOML file with settings for all nodes; MOIM_… variables override it
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Number of nodes [default: 3, or as many as --data holds]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX as i64))]
    nodes: Option<u16>,
    /// Load balancer port; node N uses PORT+N for clients, PORT+100+N for admin and PORT+200+N for peers
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// Run this Socket.IO app (a script, or a directory with a package.json) instead of the chat, and redeploy it when
    /// a source file changes. It must listen on $PORT. Missing packages are installed
    #[arg(long, value_name = "PATH")]
    worker: Option<PathBuf>,
    #[command(flatten)]
    deploy: DeployOptions,
    /// Path that clients connect to, if your app sets Socket.IO's path option
    #[arg(long, value_name = "URL_PATH", value_parser = url_path::parse)]
    path: Option<String>,
}

impl DevClusterCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let mut stop = StopSignals::new()?;
        let config = self.check_settings()?;
        let size = match &self.data {
            Some(data) => data_directory::cluster_size(data, self.nodes)?,
            None => self.nodes.unwrap_or(NODES_DEFAULT),
        };
        let dashboards = (1..=size).map(|n| self.port + 100 + n);
        for port in iter::once(self.port).chain(dashboards).filter(|port| is_browser_blocked_port(*port)) {
            print_stdout(&format!(
                "Browsers refuse port {port}, so its page does not open there. Choose another --port.\n"
            ));
        }
        let listener = bind_loopback_port(self.port).await?;
        for port in (1..=size).flat_map(|n| [n, 100 + n, 200 + n]).map(|offset| self.port + offset) {
            bind_loopback_port(port).await?;
        }
        let _lock = self.data.as_deref().map(|data| data_directory::lock(data, size)).transpose()?;
        let folder = tempfile::Builder::new().prefix(registry::DEV_FOLDER_PREFIX).tempdir();
        let folder = folder
            .map_err(|error| CliError::failed(format!("cannot create a temporary directory: {error}; see TMPDIR")))?;
        let program =
            program_path().map_err(|error| CliError::failed(format!("cannot find the moim binary: {error}")))?;
        let nodes = self.plan_nodes(size, folder.path(), &program);
        let _registration = registry::register(folder.path(), &admin_addresses(&nodes))
            .map_err(|error| CliError::failed(format!("cannot write to {}: {error}", folder.path().display())))?;
        let mut worker = match &self.worker {
            Some(path) => tokio::select! {
                worker = DevWorker::prepare(path, self.deploy, AdminClient::for_addresses(admin_addresses(&nodes))) => Some(worker?),
                () = stop.recv() => return Ok(()),
            },
            None => None,
        };

        let (shutdown, tasks) = (CancellationToken::new(), TaskTracker::new());
        let started = Instant::now();
        for node in nodes.clone() {
            tasks.spawn(node.supervise(shutdown.clone()));
        }
        let backends = nodes.iter().map(|node| ([127, 0, 0, 1], node.client_port).into()).collect();
        let balancer = CancellationToken::new();
        let buttons = page_buttons::dev_node_control_routes(nodes.clone(), self.port);
        let path = self.path.as_ref().unwrap_or(&config.path);
        let pages = worker.as_ref().map(|worker| ProgramRoute { state: worker.state(), except: ClientPath::new(path) });
        let balancer_task = tokio::spawn(balancer::run_balancer(listener, backends, pages, buttons, balancer.clone()));

        let outcome = tokio::select! {
            outcome = run_dev_until_stopped(&nodes, worker.as_mut(), started, self.port, folder.path()) => outcome,
            () = stop.recv() => Ok(()),
        };
        if let Some(worker) = &worker {
            worker.print_totals();
        }
        print_stdout(&format!("Stopping {}. Press Ctrl-C again to stop at once.\n", pluralize(size.into(), "node")));
        shutdown.cancel();
        if let Some(worker) = worker {
            tasks.spawn(worker.stop());
        }
        tasks.close();
        tokio::select! {
            () = tasks.wait() => {}
            () = stop.recv() => {} // Children die with their handles.
        }
        balancer.cancel();
        let _ = balancer_task.await;
        remove_dev_data_folder(folder, outcome.is_err());
        outcome
    }

    fn mode(&self) -> DevMode {
        if self.worker.is_some() { DevMode::Workers } else { DevMode::Chat }
    }

    /// Reads the settings as a node will, so that a mistake is reported before anything starts.
    fn check_settings(&self) -> Result<FullConfig, CliError> {
        let settings = SettingsArgs::for_dev(self.config.clone(), self.mode());
        let unread = settings.unread_file_warning().filter(|_| Path::new("moim.toml").is_file());
        let (config, _) = settings.node_config()?;
        if let Some(warning) = unread {
            print_stdout(&format!("Note: {warning}.\n"));
        }
        if std::env::var_os("MOIM_ADMIN").is_some_and(|value| !value.is_empty()) {
            print_stdout("Note: MOIM_ADMIN does not apply to these nodes, whose ports follow from --port.\n");
        }
        Ok(config)
    }

    fn plan_nodes(&self, size: u16, folder: &Path, program: &Path) -> Vec<DevNode> {
        let mut shared_flags = vec![OsString::from(self.mode().flag())];
        if let Some(file) = &self.config {
            shared_flags.extend(["--config".into(), file.into()]);
        }
        if let Some(path) = &self.path {
            shared_flags.extend(["--path".into(), url_path::show(path).into()]);
        }
        let node = |n: u16| DevNode {
            name: node_name(n),
            client_port: self.port + n,
            admin_port: self.port + 100 + n,
            peer_port: self.port + 200 + n,
            program: program.to_path_buf(),
            folder: folder.to_path_buf(),
            peer_ports: (1..=size).map(|n| self.port + 200 + n).collect(),
            data: self.data.as_deref().unwrap_or(folder).join(node_name(n)),
            shared_flags: shared_flags.clone(),
            stop: DevNodeStopTriggers::default(),
        };
        (1..=size).map(node).collect()
    }
}

fn node_name(n: u16) -> String {
    format!("node{n}")
}

/// Says whether the data outlives this process.
fn describe_data(nodes: &[DevNode]) -> String {
    match nodes.first().and_then(|node| node.data.parent().filter(|parent| *parent != node.folder)) {
        Some(kept) => format!("Data: kept in {}", kept.display()),
        None => "Data: deleted on exit; --data DIR keeps it".to_owned(),
    }
}

/// Ctrl-C, SIGTERM and a closed terminal. Signals are caught from the moment this is created.
struct StopSignals {
    interrupt: Signal,
    term: Signal,
    hangup: Signal,
}

impl StopSignals {
    fn new() -> Result<Self, CliError> {
        let listen =
            |kind| signal(kind).map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")));
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            term: listen(SignalKind::terminate())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.term.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}

/// Binds `port` on loopback. All ports are tried before anything is started, so a failure leaves nothing behind.
async fn bind_loopback_port(port: u16) -> Result<TcpListener, CliError> {
    TcpListener::bind(("127.0.0.1", port)).await.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => CliError::failed(format!(
            "port {port} is in use; stop the process using it (another \"moim dev\"?) or choose another with --port"
        )),
        _ => CliError::failed(format!("cannot listen on 127.0.0.1:{port}: {error}")),
    })
}

/// Prints instructions once all nodes are ready. Then waits until the user ends the cluster.
async fn run_dev_until_stopped(
    nodes: &[DevNode],
    worker: Option<&mut DevWorker>,
    started: Instant,
    port: u16,
    folder: &Path,
) -> Result<(), CliError> {
    // The balancer refuses clients until its own check has found a ready node. With a worker, it sends `/readyz` to the program.
    let balancer_port = worker.is_none().then_some(port);
    let ready = async {
        for port in nodes.iter().map(|node| node.client_port).chain(balancer_port) {
            while !is_node_ready(port).await {
                sleep(Duration::from_millis(20)).await;
            }
        }
    };
    if timeout(DEV_CLUSTER_READY_TIMEOUT, ready).await.is_err() {
        let logs: Vec<String> = nodes.iter().map(|node| node.log_path().display().to_string()).collect();
        return Err(CliError::failed(format!(
            "the nodes are not ready after {} s; their logs are kept: {}",
            DEV_CLUSTER_READY_TIMEOUT.as_secs(),
            logs.join(", ")
        )));
    }
    let enter = keyboard::watch_enter_key();
    if let Some(worker) = worker {
        print_stdout(&dev_worker_instructions(nodes, worker, port, folder, enter.is_some()));
        worker.supervise(enter).await;
        return Ok(());
    }
    print_stdout(&dev_cluster_instructions(nodes, started.elapsed(), port, folder, enter.is_some()).await);
    if let Some(mut enter) = enter {
        while enter.recv().await.is_some() {
            match check_system_support() {
                Ok(()) => upgrade_all_dev_nodes(nodes).await,
                Err(_) if can_spare_voter(nodes.len()) => restart_all_dev_nodes(nodes).await,
                Err(_) => print_stdout("A restart without downtime needs three nodes.\n"),
            }
        }
    }
    std::future::pending().await
}

/// Upgrades node after node in place. Stops at the first that refuses, because the others would too.
async fn upgrade_all_dev_nodes(nodes: &[DevNode]) {
    for node in nodes {
        match upgrade_at_address(format!("127.0.0.1:{}", node.admin_port)).await {
            Ok(upgraded) => print_stdout(&format!("{upgraded}\n")),
            Err(failure) => return print_stdout(&format!("{failure}\n")),
        }
    }
}

/// Restarts node after node, on a system that has no upgrade in place.
async fn restart_all_dev_nodes(nodes: &[DevNode]) {
    let print_line = |text: &str| print_stdout(&format!("{text}\n"));
    let admin = AdminClient::for_addresses(admin_addresses(nodes));
    match restart_all_nodes(admin, RestartMethods { in_place: false, command: None }, print_line).await {
        Ok(()) => print_line("All nodes were restarted."),
        Err(failure) => print_line(&failure.to_string()),
    }
}

async fn is_node_ready(port: u16) -> bool {
    let response =
        fetch_http_response(Method::GET, &format!("127.0.0.1:{port}"), "/readyz", Duration::from_secs(1)).await;
    matches!(response, Ok((StatusCode::OK, _)))
}

fn admin_addresses(nodes: &[DevNode]) -> Vec<String> {
    nodes.iter().map(|node| format!("127.0.0.1:{}", node.admin_port)).collect()
}

/// The path of this program. A Linux system without `/proc` does not know it, so the command line is the fallback.
fn program_path() -> io::Result<PathBuf> {
    std::env::current_exe().or_else(|_| UpgradableProgram::of_this_process().map(UpgradableProgram::into_path))
}

/// The name by which another terminal runs this program: the word that the user typed, if the shell found it in `PATH`.
fn program_name() -> String {
    let typed = std::env::args().next().filter(|name| !name.contains('/'));
    let path = || Some(shell_quote(&program_path().ok()?.to_string_lossy()));
    typed.or_else(path).unwrap_or_else(|| "moim".to_owned())
}

fn dev_worker_instructions(nodes: &[DevNode], worker: &DevWorker, port: u16, folder: &Path, has_enter: bool) -> String {
    let (sources, folder) = (worker.folder().display(), folder.display());
    let deploys = match worker.deploy_interval().as_ref().map(duration::show) {
        Some(interval) => format!(
            "The app is deployed every {interval}. Use it meanwhile, or run its end-to-end tests.\nEach deploy \
             restarts it from {sources}."
        ),
        None => format!("Then change a source file in {sources}.\nSaving it deploys the app."),
    };
    let enter = if has_enter { " Enter deploys it too." } else { "" };
    let dashboard = nodes.first().map_or(0, |node| node.admin_port);
    format!(
        "\
The nodes are ready. Open http://127.0.0.1:{port} in two tabs.

{deploys}{enter}

Dashboard: http://127.0.0.1:{dashboard}
Node logs: {folder}/*.log. Ctrl-C stops everything.

"
    )
}

async fn dev_cluster_instructions(
    nodes: &[DevNode],
    took: Duration,
    port: u16,
    folder: &Path,
    has_enter: bool,
) -> String {
    let (program, folder) = (program_name(), folder.display());
    let dashboard = nodes.first().map_or(0, |node| node.admin_port);
    let admin = match AdminConnectionArgs::default().finds_dev_cluster().await {
        true => String::new(),
        false => format!(" --admin 127.0.0.1:{dashboard}"),
    };
    let can_restart = can_spare_voter(nodes.len());
    let can_upgrade = check_system_support().is_ok();
    let rolling = if can_restart { format!("  {program} rolling-restart{admin}\n") } else { String::new() };
    let enter = if has_enter && can_upgrade {
        "Enter upgrades all nodes in place: after a build they run the new binary, and no tab reconnects.\n"
    } else if has_enter && can_restart {
        "Enter restarts the nodes one by one: after a build they run the new binary, and each tab recovers.\n"
    } else {
        ""
    };
    let last = nodes.last().map_or("node1", |node| &node.name);
    let other_buttons = if can_upgrade { ", kill it, or upgrade it in place" } else { " or kill it" };
    let data = describe_data(nodes);
    // Scripts wait for "nodes are ready", so these words are the same for one node.
    format!(
        "\
{} nodes are ready after {:.1} s. Open http://127.0.0.1:{port} in two tabs and chat.

Each tab has buttons that restart its node{other_buttons}.
{enter}Or use another terminal, and watch the page:
  {program} status{admin}
{rolling}  kill -9 $(cat {folder}/{last}.pid)

Dashboard and admin HTTP: http://127.0.0.1:{dashboard}
{data}
Logs: {folder}/*.log (deleted on exit). Ctrl-C stops everything.
",
        nodes.len(),
        took.as_secs_f64()
    )
}

/// Deletes the temporary folder, unless the cluster never became ready: then the user needs its logs.
fn remove_dev_data_folder(folder: TempDir, keep: bool) {
    if keep {
        let _ = folder.keep();
    } else if let Err(error) = folder.close() {
        print_stdout(&format!("The temporary directory could not be removed: {error}\n"));
    }
}
