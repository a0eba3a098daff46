//! `moim dev`: runs a whole cluster on this machine for experimenting.
//!
//! The nodes are real processes running this binary, so they can be killed. A small [`balancer`] sits in front of them.
//! Everything stops when this process exits, for whatever reason, and the data is kept only with `--data`.
//!
//! Enter upgrades the nodes, or redeploys the `--worker` app. `r` replaces the nodes with a new [`Generation`].

mod balancer;
mod cluster;
mod data_directory;
mod generation;
mod keyboard;
mod node;
mod page_buttons;
mod registry;
mod worker;

use std::{
    ffi::OsString,
    io, iter,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::future::{OptionFuture, join};
use tokio::{
    net::TcpListener,
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

pub use self::registry::{RunningDevCluster, running_dev_clusters};
use self::{
    balancer::AppRoute,
    cluster::{DevCluster, NodePlan, check_ports},
    generation::{Generation, node_ports},
    node::{DevNode, READY_POLL_INTERVAL, admin_addresses, is_node_ready},
    worker::{DeployOptions, DevWorker},
};
use super::{
    AdminClient, AdminConnectionArgs, CliError, DevMode, RestartMethods, SettingsArgs, can_spare_voter, pluralize,
    print_stdout, restart_all_nodes, shell_quote, upgrade_at_address,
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

const NODES_MAX: u16 = 9;
const NODES_DEFAULT: u16 = 3;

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
        let mut stop_signals = StopSignals::new()?;
        let config = self.check_settings()?;
        let generation = match &self.data {
            Some(data) => data_directory::current_generation(data, self.nodes)?,
            None => Generation::first(self.nodes.unwrap_or(NODES_DEFAULT)),
        };
        warn_of_browser_blocked_ports(self.port, generation);

        let listener = bind_loopback_port(self.port).await?;
        check_ports(self.port, generation).await?;
        let _lock = self.data.as_deref().map(|data| data_directory::lock(data, generation)).transpose()?;
        let temp_dir = tempfile::Builder::new()
            .prefix(registry::DEV_DIRECTORY_PREFIX)
            .tempdir()
            .map_err(|error| CliError::failed(format!("cannot create a temporary directory: {error}; see TMPDIR")))?;
        let cluster = DevCluster::new(self.plan_nodes(temp_dir.path())?, generation)?;
        let mut worker = match &self.worker {
            Some(path) => tokio::select! {
                worker = DevWorker::prepare(path, self.deploy, cluster.clone()) => Some(worker?),
                () = stop_signals.recv() => return Ok(()),
            },
            None => None,
        };

        let stop_balancer = CancellationToken::new();
        let buttons = page_buttons::dev_node_control_routes(cluster.clone(), self.port);
        let client_path = self.path.as_ref().unwrap_or(&config.path);
        let app_route =
            worker.as_ref().map(|worker| AppRoute { state: worker.state(), client_path: ClientPath::new(client_path) });
        let backends = cluster.client_addresses();
        let balancer_task =
            tokio::spawn(balancer::run_balancer(listener, backends, app_route, buttons, stop_balancer.clone()));

        let outcome = tokio::select! {
            outcome = run_dev_until_stopped(&cluster, worker.as_mut(), self.port, temp_dir.path()) => outcome,
            () = stop_signals.recv() => Ok(()),
        };

        if let Some(worker) = &worker {
            worker.print_totals();
        }
        let nodes = pluralize(cluster.nodes().len() as u64, "node");
        print_stdout(&format!("Stopping {nodes}. Press Ctrl-C again to stop at once.\n"));
        let exits = join(cluster.stop(), OptionFuture::from(worker.map(DevWorker::stop)));
        tokio::select! {
            _ = exits => {}
            () = stop_signals.recv() => {} // Dropping their handles kills the child processes.
        }
        stop_balancer.cancel();
        let _ = balancer_task.await;
        if outcome.is_err() {
            // The cluster never became ready, so keep its logs.
            let _ = temp_dir.keep();
        } else if let Err(error) = temp_dir.close() {
            print_stdout(&format!("The temporary directory could not be removed: {error}\n"));
        }
        outcome
    }

    fn mode(&self) -> DevMode {
        if self.worker.is_some() { DevMode::Workers } else { DevMode::Chat }
    }

    /// Loads the settings as a node would, to report mistakes before anything starts.
    fn check_settings(&self) -> Result<FullConfig, CliError> {
        let settings = SettingsArgs::for_dev(self.config.clone(), self.mode());
        let unread_file_warning = if Path::new("moim.toml").is_file() { settings.unread_file_warning() } else { None };
        let (config, _) = settings.node_config()?;
        if let Some(warning) = unread_file_warning {
            print_stdout(&format!("Note: {warning}.\n"));
        }
        if std::env::var_os("MOIM_ADMIN").is_some_and(|value| !value.is_empty()) {
            print_stdout("Note: MOIM_ADMIN does not apply to these nodes, whose ports follow from --port.\n");
        }
        Ok(config)
    }

    fn plan_nodes(&self, directory: &Path) -> Result<NodePlan, CliError> {
        let mut shared_flags = vec![OsString::from(self.mode().flag())];
        if let Some(file) = &self.config {
            shared_flags.extend(["--config".into(), file.into()]);
        }
        if let Some(path) = &self.path {
            shared_flags.extend(["--path".into(), url_path::show(path).into()]);
        }
        Ok(NodePlan {
            port: self.port,
            program: program_path()
                .map_err(|error| CliError::failed(format!("cannot find the moim binary: {error}")))?,
            directory: directory.to_path_buf(),
            data: self.data.as_deref().unwrap_or(directory).to_path_buf(),
            shared_flags,
        })
    }
}

fn warn_of_browser_blocked_ports(balancer_port: u16, generation: Generation) {
    let dashboard_ports = generation.numbers().map(|number| {
        let [_, admin_port, _] = node_ports(balancer_port, number);
        admin_port
    });
    for port in iter::once(balancer_port).chain(dashboard_ports).filter(|port| is_browser_blocked_port(*port)) {
        print_stdout(&format!(
            "Browsers refuse port {port}, so its page does not open there. Choose another --port.\n"
        ));
    }
}

/// Listens from the moment it is created.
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

/// Binds `port` on loopback. All ports are checked before anything starts, so a failure leaves nothing behind.
async fn bind_loopback_port(port: u16) -> Result<TcpListener, CliError> {
    TcpListener::bind(("127.0.0.1", port)).await.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => CliError::failed(format!(
            "port {port} is in use; stop the process using it (another \"moim dev\"?) or choose another with --port"
        )),
        _ => CliError::failed(format!("cannot listen on 127.0.0.1:{port}: {error}")),
    })
}

/// Starts the nodes, prints instructions once they are ready, and then handles key presses until it is dropped.
async fn run_dev_until_stopped(
    cluster: &Arc<DevCluster>,
    worker: Option<&mut DevWorker>,
    balancer_port: u16,
    temp_dir: &Path,
) -> Result<(), CliError> {
    let started = Instant::now();
    cluster.start().await?;
    let (enter_presses, replace_presses) = keyboard::watch_keys().map(|keys| (keys.enter, keys.replace)).unzip();
    let has_keyboard = enter_presses.is_some();
    let replacements = async {
        let Some(mut presses) = replace_presses else { return };
        while presses.recv().await.is_some() {
            // The replacement prints its own outcome.
            _ = cluster.replace_all_nodes().await;
        }
    };
    if let Some(worker) = worker {
        print_stdout(&dev_worker_instructions(&cluster.nodes(), worker, balancer_port, temp_dir, has_keyboard));
        join(worker.supervise(enter_presses), replacements).await;
        return Ok(());
    }

    // The balancer refuses clients until its health check has found a ready node.
    while !is_node_ready(balancer_port).await {
        sleep(READY_POLL_INTERVAL).await;
    }
    print_stdout(&dev_cluster_instructions(cluster, started.elapsed(), balancer_port, temp_dir, has_keyboard).await);
    let upgrades = OptionFuture::from(enter_presses.map(|presses| upgrade_at_each_enter(cluster, presses)));
    join(upgrades, replacements).await;
    // Without a keyboard, the cluster keeps running until a signal arrives.
    std::future::pending().await
}

async fn upgrade_at_each_enter(cluster: &DevCluster, mut enter: mpsc::Receiver<()>) {
    while enter.recv().await.is_some() {
        let _guard = cluster.lock().await;
        let nodes = cluster.nodes();
        match check_system_support() {
            Ok(()) => upgrade_all_dev_nodes(&nodes).await,
            Err(_) if can_spare_voter(nodes.len()) => restart_all_dev_nodes(&nodes).await,
            Err(_) => print_stdout("A restart without downtime needs three nodes.\n"),
        }
    }
}

/// Upgrades the nodes in place, one by one. Stops at the first refusal, because the others would refuse too.
async fn upgrade_all_dev_nodes(nodes: &[DevNode]) {
    for node in nodes {
        match upgrade_at_address(format!("127.0.0.1:{}", node.admin_port)).await {
            Ok(upgraded) => print_stdout(&format!("{upgraded}\n")),
            Err(failure) => return print_stdout(&format!("{failure}\n")),
        }
    }
}

async fn restart_all_dev_nodes(nodes: &[DevNode]) {
    let print_line = |text: &str| print_stdout(&format!("{text}\n"));
    let admin = AdminClient::for_addresses(admin_addresses(nodes));
    match restart_all_nodes(admin, RestartMethods { in_place: false, command: None }, print_line).await {
        Ok(()) => print_line("All nodes were restarted."),
        Err(failure) => print_line(&failure.to_string()),
    }
}

/// Returns this binary's path, falling back to the command line on Linux without `/proc`.
fn program_path() -> io::Result<PathBuf> {
    std::env::current_exe().or_else(|_| UpgradableProgram::of_this_process().map(UpgradableProgram::into_path))
}

/// Returns how to run this binary from another terminal: the name as typed if it came from `PATH`, or else its path.
fn program_name() -> String {
    let typed = std::env::args().next().filter(|name| !name.contains('/'));
    let path = || Some(shell_quote(&program_path().ok()?.to_string_lossy()));
    typed.or_else(path).unwrap_or_else(|| "moim".to_owned())
}

fn replace_key_instructions(nodes: &[DevNode], has_keyboard: bool) -> &'static str {
    if has_keyboard && can_spare_voter(nodes.len()) {
        "Type r and press Enter to replace all nodes with new, empty ones, as in a blue-green deploy.\n"
    } else {
        ""
    }
}

fn dev_worker_instructions(
    nodes: &[DevNode],
    worker: &DevWorker,
    port: u16,
    directory: &Path,
    has_keyboard: bool,
) -> String {
    let sources = worker.directory().display();
    let directory = directory.display();
    let deploys = match worker.deploy_interval().as_ref().map(duration::show) {
        Some(interval) => format!(
            "The app is deployed every {interval}. Use it meanwhile, or run its end-to-end tests.\nEach deploy \
             restarts it from {sources}."
        ),
        None => format!("Then change a source file in {sources}.\nSaving it deploys the app."),
    };
    let enter_hint = if has_keyboard { " Enter deploys it too." } else { "" };
    let replace_hint = replace_key_instructions(nodes, has_keyboard);
    let dashboard_port = nodes.first().map_or(0, |node| node.admin_port);
    format!(
        "\
The nodes are ready. Open http://127.0.0.1:{port} in two tabs.

{deploys}{enter_hint}
{replace_hint}
Dashboard: http://127.0.0.1:{dashboard_port}
Node logs: {directory}/*.log. Ctrl-C stops everything.

"
    )
}

async fn dev_cluster_instructions(
    cluster: &DevCluster,
    took: Duration,
    port: u16,
    directory: &Path,
    has_keyboard: bool,
) -> String {
    let nodes = cluster.nodes();
    let program = program_name();
    let directory = directory.display();
    let dashboard_port = nodes.first().map_or(0, |node| node.admin_port);
    let admin_flag = if AdminConnectionArgs::default().finds_dev_cluster().await {
        String::new()
    } else {
        format!(" --admin 127.0.0.1:{dashboard_port}")
    };
    let can_restart = can_spare_voter(nodes.len());
    let can_upgrade = check_system_support().is_ok();
    let restart_example =
        if can_restart { format!("  {program} rolling-restart{admin_flag}\n") } else { String::new() };
    let enter_hint = if has_keyboard && can_upgrade {
        "Press Enter to upgrade all nodes in place: they run your latest build, and no tab reconnects.\n"
    } else if has_keyboard && can_restart {
        "Press Enter to restart the nodes one by one: they run your latest build, and each tab recovers.\n"
    } else {
        ""
    };
    let last_node = nodes.last().map_or("node1", |node| &node.name);
    let other_buttons = if can_upgrade { ", kill it, or upgrade it in place" } else { " or kill it" };
    let replace_hint = replace_key_instructions(&nodes, has_keyboard);
    let data = match cluster.kept_data() {
        Some(kept) => format!("Data: kept in {}", kept.display()),
        None => "Data: deleted on exit; --data DIR keeps it".to_owned(),
    };
    // Scripts wait for "nodes are ready", so keep the plural even for one node.
    format!(
        "\
{} nodes are ready after {:.1} s. Open http://127.0.0.1:{port} in two tabs and chat.

Each tab has buttons that restart its node{other_buttons}.
{enter_hint}{replace_hint}Or use another terminal, and watch the page:
  {program} status{admin_flag}
{restart_example}  kill -9 $(cat {directory}/{last_node}.pid)

Dashboard and admin HTTP: http://127.0.0.1:{dashboard_port}
{data}
Logs: {directory}/*.log (deleted on exit). Ctrl-C stops everything.
",
        nodes.len(),
        took.as_secs_f64()
    )
}
