//! `moim rolling-restart`: restarts the nodes one by one, the leader last, and reports the impact on clients.
//!
//! ```text
//! gate ─▶ plan ─▶ for each node: gate ─▶ drain (gate) ─▶ gate ─▶ restart ─▶ watch (gate) ─▶ report
//!                                gate ─▶ upgrade in place ──────────────────▶
//! ```
//!
//! The [gate](crate::deploy::gate) decides whether each step is safe. The command stops if the gate objects, or on any
//! failure or signal. It then puts a drained node back into service and describes the state it left behind.

mod aftermath;
mod client_moves;
mod plan;
mod report;
mod restart_one_node;
mod shell_command;
mod unrecovered;
mod waiting_nodes;

use std::{
    pin::{Pin, pin},
    time::{Duration, Instant},
};

use clap::Args;

pub use self::client_moves::ClientMoves;
use self::{
    client_moves::MoveCursor,
    plan::DeployPlan,
    report::{DeployReport, NodeRestartReport, NodeVersions},
    restart_one_node::CurrentStep,
    unrecovered::UnrecoveredCursor,
    waiting_nodes::{is_skipped, without_waiting_nodes},
};
use super::deploy_check::{promotion_advice, stopped_learner_warnings, wait_for_gate};
use crate::{
    cli::{
        CliError,
        admin_client::{
            AdminClient, AdminConnectionArgs, ClusterPoller, ClusterStatus, NodeStatus, is_stopped_learner,
        },
        dev::running_dev_clusters,
        print_error, print_progress, print_stdout,
        terminal::stop_signal::catch_stop_signal,
    },
    deploy::gate::{Gate, Phase, Step},
};

/// Default timeout for a node's restart command, and separately for the node to come back.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(90);
const DEFAULT_WATCH_SECONDS: u64 = 1;
/// How long to wait for all nodes to be ready at the start. Nothing is lost if the deploy is refused at this point.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim rolling-restart                  the nodes of a running \"moim dev\"
  moim rolling-restart --restart 'ssh {name} systemctl restart moim'
  moim rolling-restart --admin a:3100,b:3100 --in-place --dry-run")]
pub struct RollingRestartCommand {
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Shell command that restarts one node; {name} stands for its name. Not needed for "moim dev"
    #[arg(long, value_name = "CMD")]
    restart: Option<String>,
    /// Upgrade the nodes in place, so that their clients stay connected; a node that cannot do that is restarted by CMD
    #[arg(long)]
    in_place: bool,
    /// Print the plan without touching any node
    #[arg(long)]
    dry_run: bool,
    /// Timeout for each step: the drain, CMD, and the node's return [default: 90, but a drain may take as long as
    /// clients keep moving]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    timeout: Option<u64>,
    /// Seconds to watch each restarted node before moving on to the next
    #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_WATCH_SECONDS)]
    watch: u64,
    /// Continue even if clients are refused or do not reconnect
    #[arg(long)]
    allow_refusals: bool,
    /// Print the report as JSON, even after a failure; progress goes to standard error
    #[arg(long)]
    json: bool,
}

impl RollingRestartCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let options = DeployOptions {
            methods: RestartMethods { command: self.restart, in_place: self.in_place },
            timeout: self.timeout.map_or(DEFAULT_TIMEOUT, Duration::from_secs),
            drain_timeout: self.timeout.map(Duration::from_secs),
            watch: Duration::from_secs(self.watch),
            allows_refusals: self.allow_refusals,
            is_dry_run: self.dry_run,
            is_json: self.json,
            progress: if self.json { print_progress } else { print_line_to_stdout },
        };
        let mut report = DeployReport::default();
        let result = match self.admin.open_client_for_change().await {
            Ok(admin) => run_deploy(admin, options, &mut report).await,
            Err(failure) => Err(failure),
        };
        print_stdout(&if self.json { report.to_json(&result) } else { report.to_text(result.is_ok()) });
        result
    }
}

fn print_line_to_stdout(text: &str) {
    print_stdout(&format!("{text}\n"));
}

/// Ways to restart a node, in the order they are tried.
pub struct RestartMethods {
    /// Upgrade it in place.
    pub in_place: bool,
    /// Drain it, and run this shell command.
    pub command: Option<String>,
}

struct DeployOptions {
    methods: RestartMethods,
    /// For each wait other than the drain.
    timeout: Duration,
    /// `None` waits as long as clients keep moving.
    drain_timeout: Option<Duration>,
    watch: Duration,
    allows_refusals: bool,
    is_dry_run: bool,
    is_json: bool,
    progress: fn(&str),
}

/// Runs a rolling restart with default options, reporting to `progress`.
///
/// # Errors
/// `Unsafe` if the deploy was refused before any node changed, or `Failed` if it stopped later.
pub async fn restart_all_nodes(
    admin: AdminClient,
    methods: RestartMethods,
    progress: fn(&str),
) -> Result<(), CliError> {
    let options = DeployOptions {
        methods,
        timeout: DEFAULT_TIMEOUT,
        drain_timeout: None,
        watch: Duration::from_secs(DEFAULT_WATCH_SECONDS),
        allows_refusals: false,
        is_dry_run: false,
        is_json: false,
        progress,
    };
    run_deploy(admin, options, &mut DeployReport::default()).await
}

const RESTART_USAGE: &str = "\
give the command that restarts a node; {name} stands for its name
  --restart 'ssh {name} systemctl restart moim'    (machines with systemd)
  --restart 'scripts/cluster.sh restart {name}'    (scripts/cluster.sh)
or --in-place, where the new binary has replaced the old one on disk already.
A running \"moim dev\" needs neither";

/// Checks that there is a way to restart nodes. For a `moim dev` cluster, it fills in the restart command.
fn resolve_restart_methods(admin: &AdminClient, options: &mut DeployOptions) -> Result<(), CliError> {
    let RestartMethods { command, in_place } = &mut options.methods;
    if command.is_none() && !*in_place {
        let dev = running_dev_clusters().into_iter().find(|dev| admin.has_only_addresses_of(&dev.admin_addresses));
        *command = dev.map(|dev| dev.restart_command());
    }
    match command {
        None if *in_place || options.is_dry_run => {}
        Some(command) if command.contains("{name}") => {}
        Some(command) if !command.trim().is_empty() => print_error(
            "--restart has no {name}, so the same command runs for each node: it has to work out which node is drained",
        ),
        _ => return Err(CliError::Usage(RESTART_USAGE.into())),
    }
    Ok(())
}

/// Runs a deploy, filling in `report` as far as it gets.
async fn run_deploy(admin: AdminClient, mut options: DeployOptions, report: &mut DeployReport) -> Result<(), CliError> {
    resolve_restart_methods(&admin, &mut options)?;
    let mut interrupt = pin!(catch_stop_signal()?);
    let (mut deploy, plan) = tokio::select! {
        prepared = Deploy::prepare(admin, options) => prepared?,
        () = &mut interrupt => return Err(CliError::failed("it was interrupted. No node was restarted")),
    };

    deploy.print_progress(&plan.to_string());
    let plan = report.plan.insert(plan);
    if !deploy.options.methods.in_place {
        check_spare_voter(&deploy.before)?;
    }
    if deploy.options.is_dry_run {
        return Ok(());
    }

    let result = deploy.restart_nodes(plan, interrupt).await;
    report.versions = NodeVersions::new(&deploy.before, deploy.poller.latest(), &deploy.done);
    report.steps = deploy.reports;
    result
}

struct Deploy {
    options: DeployOptions,
    poller: ClusterPoller,
    gate: Gate,
    /// The status at the start of the deploy.
    before: ClusterStatus,
    began: Instant,
    /// Ids of the nodes that were restarted and have come back.
    done: Vec<String>,
    reports: Vec<NodeRestartReport>,
    unrecovered: UnrecoveredCursor,
    /// True if the gate stopped the deploy only because clients were refused, which the operator may have intended.
    was_stopped_by_refusals: bool,
}

impl Deploy {
    /// Checks that a deploy may begin, and plans it.
    async fn prepare(admin: AdminClient, options: DeployOptions) -> Result<(Self, DeployPlan), CliError> {
        let mut poller = ClusterPoller::open(admin).await?;
        let began = Instant::now();
        poller.prefer_newer_version().await;
        wait_until_deploy_may_begin(&mut poller).await?;
        let plan = DeployPlan::request(&poller, &options.methods, options.allows_refusals).await?;
        plan.prepare_poller_for_admin_port_changes(&mut poller);
        let before = poller.latest().clone();
        let gate = Gate::new(Some(without_waiting_nodes(&before)), options.allows_refusals);
        let deploy = Self {
            options,
            poller,
            gate,
            unrecovered: UnrecoveredCursor::new(&before),
            before,
            began,
            done: Vec::new(),
            reports: Vec::new(),
            was_stopped_by_refusals: false,
        };
        Ok((deploy, plan))
    }

    fn print_progress(&self, text: &str) {
        (self.options.progress)(text);
    }

    async fn restart_nodes(
        &mut self,
        plan: &DeployPlan,
        mut interrupt: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), CliError> {
        let mut cursor = MoveCursor::begin(&self.poller).await?;
        while let Some(node) = next_node_to_restart(&self.before, self.poller.latest(), &self.done) {
            let mut step = CurrentStep::new(node.clone(), cursor);
            let result = tokio::select! {
                biased;
                () = &mut interrupt => Err(CliError::failed("it was interrupted")),
                result = self.run_step(&mut step, plan) => result,
            };
            if let Err(failure) = result {
                return Err(self.clean_up(&step, failure).await);
            }
            cursor = step.end_cursor();
        }
        for warning in stopped_learner_warnings(self.poller.latest()).filter(|warning| !plan.has_warning(warning)) {
            self.print_progress(&format!("warning: {warning}"));
        }
        Ok(())
    }
}

/// Waits briefly for all nodes to be ready. The gate compares the status with itself, so it finds no other problems.
async fn wait_until_deploy_may_begin(poller: &mut ClusterPoller) -> Result<(), CliError> {
    let allows_refusals = false;
    let mut gate = Gate::new(Some(without_waiting_nodes(poller.latest())), allows_refusals);
    let judge = |now: &ClusterStatus, at| gate.judge(&without_waiting_nodes(now), Step::of_cluster(Phase::Begin), at);
    let Some(why) = wait_for_gate(poller, BEGIN_TIMEOUT, judge).await? else { return Ok(()) };
    Err(CliError::Unsafe(format!("not every node is ready ({why}); fix that first, then run the command again")))
}

/// Chooses the next node, and returns its status from the start of the deploy.
///
/// Nodes that admit nobody go first. Next come those whose admission rules differ from the longest-running node's, as
/// after an aborted deploy. That way, no clients are moved to a node that is still misconfigured. Of the rest, the
/// leader goes last, because each leadership transfer stalls writes and this order needs only one. Stopped learners and
/// [waiting nodes](waiting_nodes) are skipped.
fn next_node_to_restart<'a>(before: &'a ClusterStatus, now: &ClusterStatus, done: &[String]) -> Option<&'a NodeStatus> {
    let oldest_node_rules = before.nodes.iter().max_by_key(|node| node.uptime).and_then(NodeStatus::rules);
    // `false` sorts first.
    let order = |node: &&NodeStatus| {
        let can_admit = node.service.as_ref().is_none_or(|service| service.can_admit());
        let has_old_rules = oldest_node_rules.is_none() || node.rules() == oldest_node_rules;
        let is_leader = now.node_by_id(&node.id).is_some_and(|current| current.leader);
        (can_admit, has_old_rules, is_leader)
    };
    let is_running = |node: &&NodeStatus| {
        !is_skipped(node) && now.node_by_id(&node.id).is_some_and(|current| !is_stopped_learner(current))
    };
    before.nodes.iter().filter(|node| !done.contains(&node.id)).filter(is_running).min_by_key(order)
}

/// True if the other voters are still a majority while one voter restarts.
pub fn can_spare_voter(voters: usize) -> bool {
    voters >= 3
}

/// Fails if restarting a voter would lose the quorum. An upgrade in place is brief enough not to need this check.
fn check_spare_voter(cluster: &ClusterStatus) -> Result<(), CliError> {
    let voters = cluster.nodes.iter().filter(|node| node.is_voter()).count();
    if can_spare_voter(voters) {
        return Ok(());
    }
    if let Some(advice) = promotion_advice(cluster) {
        return Err(CliError::Unsafe(advice));
    }
    Err(CliError::Unsafe(format!(
        "with {voters} voters, stopping any of them loses the quorum; upgrade them with --in-place, or restart them by \
         hand: their clients reconnect once they are back"
    )))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sample_status_with_leader(leader: &str) -> ClusterStatus {
        let nodes = ["a", "b", "c"]
            .map(|id| json!({ "id": id, "leader": id == leader, "ready": true, "uptime": 9, "service": {} }));
        serde_json::from_value(json!({ "nodes": nodes })).expect("a response")
    }

    fn next(before: &ClusterStatus, leader: &str, done: &[&str]) -> Option<String> {
        let done: Vec<_> = done.iter().map(|id| id.to_string()).collect();
        next_node_to_restart(before, &sample_status_with_leader(leader), &done).map(|node| node.id.clone())
    }

    #[test]
    fn leader_is_restarted_last_even_if_leadership_moves() {
        let before = sample_status_with_leader("a");
        assert_eq!(next(&before, "a", &[]).as_deref(), Some("b"));
        assert_eq!(next(&before, "c", &["b"]).as_deref(), Some("a"));
        assert_eq!(next(&before, "a", &["b", "c"]).as_deref(), Some("a"));
        assert_eq!(next(&before, "a", &["a", "b", "c"]), None);
    }

    #[test]
    fn node_that_admits_nobody_comes_first_and_then_one_with_changed_rules() {
        let mut before = sample_status_with_leader("a");
        let c = &mut before.nodes[2];
        c.uptime = Some(1);
        c.service.as_mut().expect("a report").rules = "wrong".to_owned();
        assert_eq!(next(&before, "c", &[]).as_deref(), Some("c"), "changed rules go first, even on the leader");

        let a = &mut before.nodes[0];
        a.service.as_mut().expect("a report").withdrawn = true;
        assert_eq!(next(&before, "a", &[]).as_deref(), Some("a"), "a withdrawn node goes before changed rules");
    }

    #[test]
    fn learner_that_has_stopped_before_or_during_the_deploy_is_left_out() {
        // No sample node has a role, so all count as learners.
        let running = sample_status_with_leader("a");
        let mut b_stopped = running.clone();
        b_stopped.nodes[1].ready = None;
        let next = |before, now| next_node_to_restart(before, now, &[]).map(|node| node.id.clone());
        assert_eq!(next(&b_stopped, &running).as_deref(), Some("c"));
        assert_eq!(next(&running, &b_stopped).as_deref(), Some("c"));
    }
}
