//! One step of a rolling restart: restarts a node or upgrades it in place. The [gate](crate::deploy::gate), which
//! decides whether it is safe to continue, is asked before, during and after.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{
    Deploy, check_spare_voter,
    client_moves::{ClientMoves, MoveCursor},
    next_node_to_restart,
    plan::DeployPlan,
    report::NodeRestartReport,
    shell_command::{run_shell_command, shell_command_for},
    unrecovered::Unrecovered,
    waiting_nodes::without_waiting_nodes,
};
use crate::{
    cli::{
        CliError,
        admin_client::{
            CAUGHT_UP_LAG_ENTRIES_MAX, ClusterStatus, NodeStatus, STATUS_POLL_INTERVAL, UpgradeClientImpact,
            node_readiness,
        },
        deploy::{
            drain_progress::{DrainProgress, connections},
            upgrade::{upgrade_node, warn_if_upgrade_irreversible},
        },
        terminal::output::pluralize,
    },
    deploy::gate::{Decision, GATE_TIMEOUT, Phase, Step, StepMoves},
};

/// How long to wait for missing clients once their node is back. Some may have left for good.
const LATE_RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the gate gets to explain a failed request. This is enough for the cluster to declare a killed node down.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(5);
const WAIT_NOTICE_DELAY: Duration = Duration::from_millis(1500);

/// If the step fails or is interrupted, the two flags tell `clean_up` what state it left.
pub struct CurrentStep {
    /// The node's status before the step.
    pub node: NodeStatus,
    /// True once a drain has been requested, unless the cluster refused it.
    pub may_be_draining: bool,
    /// True once the node's process may have been stopped or replaced.
    pub may_be_stopped: bool,
    began: Instant,
    expected_clients: u64,
    /// The clients that moved between the two cursors.
    moves: ClientMoves,
    start_cursor: MoveCursor,
    end_cursor: MoveCursor,
    unrecovered: Unrecovered,
}

impl CurrentStep {
    pub fn new(node: NodeStatus, start_cursor: MoveCursor) -> Self {
        Self {
            node,
            may_be_draining: false,
            may_be_stopped: false,
            began: Instant::now(),
            expected_clients: 0,
            moves: ClientMoves::default(),
            end_cursor: start_cursor.clone(),
            start_cursor,
            unrecovered: Unrecovered::default(),
        }
    }

    /// Where the next step starts measuring.
    pub fn end_cursor(&self) -> MoveCursor {
        self.end_cursor.clone()
    }
}

impl Deploy {
    pub(super) async fn run_step(&mut self, step: &mut CurrentStep, plan: &DeployPlan) -> Result<(), CliError> {
        let id = step.node.id.clone();
        let cluster = self.poller.latest();
        warn_if_upgrade_irreversible(cluster, &id, plan.next_level(&id, cluster), self.options.progress).await;

        let upgraded = match self.replace_process(step).await {
            // The node queries the other voters only once, so it also refuses during a pause that the gate tolerates.
            Err(refusal @ CliError::Unsafe(_)) if self.runs_old_process(step) => {
                self.print_progress(&format!("{refusal}; trying once more"));
                self.replace_process(step).await?
            }
            result => result?,
        };

        let took_ms = step.began.elapsed().as_millis() as u64;
        let node = self.poller.latest().node_by_id(&id).cloned().unwrap_or_default();
        self.gate.record_restart(&(&node).into());
        self.done.push(id);
        if node.client != step.node.client {
            let address = node.client.as_deref().unwrap_or_default();
            self.print_progress(&format!("{}: now serves clients at {address}; update the load balancer", node.name));
        }

        // The node has restarted, so it gets a report even if watching it fails.
        let watch_result = self.watch(step).await;
        let report =
            NodeRestartReport::new(&node.name, step.moves.clone(), step.unrecovered, took_ms).with_upgrade(upgraded);
        self.print_progress(&report.to_string());
        self.reports.push(report);
        watch_result
    }

    /// Upgrades the node in place, or else restarts it and returns `None`.
    async fn replace_process(&mut self, step: &mut CurrentStep) -> Result<Option<UpgradeClientImpact>, CliError> {
        let upgraded = if self.options.methods.in_place { self.try_upgrade(step).await? } else { None };
        if upgraded.is_none() {
            self.drain_and_restart(step).await?;
        }
        Ok(upgraded)
    }

    /// False after an upgrade that failed, because the previous binary then continues as a new incarnation.
    fn runs_old_process(&self, step: &CurrentStep) -> bool {
        self.poller.latest().node_by_id(&step.node.id).is_some_and(|node| node.incarnation <= step.node.incarnation)
    }

    /// Upgrades a node in place. Returns `None` if it has to be restarted instead.
    async fn try_upgrade(&mut self, step: &mut CurrentStep) -> Result<Option<UpgradeClientImpact>, CliError> {
        self.wait_until_safe(step, Phase::BeforeUpgrade).await?;
        self.print_progress(&format!("{}: upgrading in place", step.node.name));
        step.began = Instant::now();
        // A signal may cancel this future during the request, so assume that it takes effect until it is refused.
        step.may_be_stopped = true;
        let result = upgrade_node(&mut self.poller, &step.node, self.options.timeout).await;
        let was_refused = matches!(result, Err(CliError::NeedsRestart(_) | CliError::Unsafe(_)));
        step.may_be_stopped = !was_refused;
        match result {
            Ok((_version, upgraded)) => {
                step.expected_clients = upgraded.closed as u64;
                Ok(Some(upgraded))
            }
            Err(CliError::NeedsRestart(why)) if self.options.methods.command.is_some() => {
                self.print_progress(&format!("{why}; restarting it instead"));
                check_spare_voter(self.poller.latest())?;
                Ok(None)
            }
            Err(failure) => Err(self.find_cause(step, Phase::BeforeUpgrade, failure).await),
        }
    }

    async fn drain_and_restart(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        let name = step.node.name.clone();
        let command = shell_command_for(self.options.methods.command.as_deref().unwrap_or_default(), &name)?;
        self.wait_until_safe(step, Phase::BeforeDrain).await?;
        self.drain(step).await?;
        self.wait_until_safe(step, Phase::BeforeStop).await?;

        self.print_progress(&format!("{name}: restarting"));
        step.may_be_stopped = true;
        run_shell_command(&command, self.options.timeout, self.options.is_json).await?;
        self.wait_for_return(&step.node).await
    }

    async fn drain(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        let name = step.node.name.clone();
        let node = self.poller.latest().node_by_id(&step.node.id).unwrap_or(&step.node);
        let sockets = node.sockets.unwrap_or(0) as u64;
        let mut progress = DrainProgress::new(node, self.options.drain_timeout, Instant::now());
        self.print_progress(&format!(
            "{name}: draining ({})",
            pluralize(connections(node).unwrap_or(0) as u64, "socket")
        ));
        step.began = Instant::now();
        step.expected_clients = sockets;
        // As in `try_upgrade`, assume that the request takes effect until it is refused.
        step.may_be_draining = true;
        let response = self.poller.send_node_action(&step.node, "drain").await;
        let was_refused = matches!(response, Err(CliError::Unsafe(_)));
        step.may_be_draining = !was_refused;
        if let Err(failure) = response {
            return Err(self.find_cause(step, Phase::Draining, failure).await);
        }

        let print_progress = self.options.progress;
        let is_drained = |node: &NodeStatus, _: &ClientMoves| progress.observe(node, Instant::now(), print_progress);
        self.wait_until_done_and_safe(step, Phase::Draining, is_drained).await
    }

    /// Waits until a new incarnation of the node is ready. Its role may have changed, because a spare can take its
    /// vote. The gate is not asked, since there is nothing left to prevent.
    async fn wait_for_return(&mut self, before: &NodeStatus) -> Result<(), CliError> {
        let began = Instant::now();
        loop {
            let why = match self.poller.poll().await {
                Ok(cluster) => match why_not_back(cluster, before) {
                    Some(why) => why,
                    None => return Ok(()),
                },
                Err(failure) => failure.to_string(),
            };
            if began.elapsed() >= self.options.timeout {
                let seconds = self.options.timeout.as_secs();
                return Err(CliError::failed(format!("it did not become ready again within {seconds} s ({why})")));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Watches a restarted node for `--watch` seconds, or up to [`LATE_RETURN_TIMEOUT`] while clients are missing.
    async fn watch(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        self.poller.prefer_newer_version().await;
        let began = Instant::now();
        let watch_time = self.options.watch;
        let expected_clients = step.expected_clients;
        let is_done = |_: &NodeStatus, moves: &ClientMoves| {
            let are_clients_back = moves.away() == 0 && moves.moved >= expected_clients;
            let duration = if are_clients_back { watch_time } else { watch_time.max(LATE_RETURN_TIMEOUT) };
            Ok(began.elapsed() >= duration)
        };
        let is_last = next_node_to_restart(&self.before, self.poller.latest(), &self.done).is_none();
        self.wait_until_done_and_safe(step, if is_last { Phase::End } else { Phase::Watch }, is_done).await
    }

    async fn wait_until_safe(&mut self, step: &mut CurrentStep, phase: Phase) -> Result<(), CliError> {
        self.wait_until_done_and_safe(step, phase, |_, _| Ok(true)).await
    }

    /// Polls the cluster until `check_done` returns true and the gate lets the deploy continue.
    async fn wait_until_done_and_safe(
        &mut self,
        step: &mut CurrentStep,
        phase: Phase,
        mut check_done: impl FnMut(&NodeStatus, &ClientMoves) -> Result<bool, CliError>,
    ) -> Result<(), CliError> {
        let mut responded_at = Instant::now();
        let mut gate_last_open_at = Instant::now();
        let mut has_printed_reason = false;
        loop {
            if let Err(failure) = self.poll_and_count_moves(step).await {
                // A node may briefly stop responding, for example during a leadership transfer.
                if responded_at.elapsed() >= self.options.timeout {
                    return Err(failure);
                }
                sleep(STATUS_POLL_INTERVAL).await;
                continue;
            }
            responded_at = Instant::now();

            let decision = self.judge(step, phase);
            let is_done = match self.poller.latest().node_by_id(&step.node.id) {
                Some(node) if !matches!(decision, Decision::Stop { .. }) => check_done(node, &step.moves)?,
                _ => false,
            };
            match decision {
                Decision::Stop { why, may_be_intended } => {
                    self.was_stopped_by_refusals = may_be_intended;
                    return Err(CliError::Failed(why));
                }
                Decision::Continue if is_done => return Ok(()),
                Decision::Continue => gate_last_open_at = Instant::now(),
                // A finished drain need not wait, because the gate is asked again before the node is stopped.
                Decision::Wait(_) if is_done && phase == Phase::Draining => return Ok(()),
                Decision::Wait(why) => {
                    let waited = gate_last_open_at.elapsed();
                    if waited >= self.options.timeout.max(GATE_TIMEOUT) {
                        return Err(CliError::failed(format!("the cluster did not become stable ({why})")));
                    }
                    if !has_printed_reason && waited >= WAIT_NOTICE_DELAY {
                        has_printed_reason = true;
                        self.print_progress(&format!("waiting: {why}"));
                    }
                }
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Returns the gate's explanation for a failed request if it has one, or else `failure`. This polls briefly,
    /// because a dying node makes requests fail before the gate notices.
    async fn find_cause(&mut self, step: &mut CurrentStep, phase: Phase, failure: CliError) -> CliError {
        let was_refused = !matches!(failure, CliError::Failed(_));
        let is_first_node = self.done.is_empty();
        if is_first_node && was_refused {
            return failure;
        }
        let began = Instant::now();
        while began.elapsed() < CAUSE_TIMEOUT && self.poll_and_count_moves(step).await.is_ok() {
            let node = self.poller.latest().node_by_id(&step.node.id);
            if !node.is_some_and(|node| is_same_process_up(node, &step.node)) {
                break;
            }
            match self.judge(step, phase) {
                Decision::Continue => break,
                Decision::Wait(_) => sleep(STATUS_POLL_INTERVAL).await,
                Decision::Stop { why, .. } => return CliError::Failed(why),
            }
        }
        failure
    }

    async fn poll_and_count_moves(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        let cluster = self.poller.poll().await?;
        step.unrecovered.add(self.unrecovered.advance(cluster));
        // Moves are always measured from the start of the step, so they replace the previous count.
        if let Some((moves, end_cursor)) = step.start_cursor.read(&self.poller, step.expected_clients).await? {
            step.end_cursor = end_cursor;
            step.moves = moves;
        }
        Ok(())
    }

    fn judge(&mut self, step: &CurrentStep, phase: Phase) -> Decision {
        let ClientMoves { moved, recovered, .. } = step.moves;
        let returned_earlier = self.reports.iter().map(NodeRestartReport::recovered).sum();
        let moves = StepMoves { moved, returned: recovered, returned_earlier, elapsed: step.began.elapsed() };
        self.gate.judge(
            &without_waiting_nodes(self.poller.latest()),
            Step { phase, node: Some(&step.node.id), moves },
            self.began.elapsed(),
        )
    }
}

fn why_not_back(cluster: &ClusterStatus, before: &NodeStatus) -> Option<String> {
    let Some(node) = cluster.node_by_id(&before.id) else {
        return Some("it is no longer in the cluster".to_owned());
    };
    let has_caught_up = node.lag.is_some_and(|lag| lag < CAUGHT_UP_LAG_ENTRIES_MAX);
    if node.is_operational() && has_caught_up && node.incarnation > before.incarnation {
        // The drain token lets only one node drain at a time. The node releases it a moment after it is ready.
        let has_token = cluster.drain.as_ref().is_some_and(|held| held.node == before.name);
        return has_token.then(|| "it still holds the drain token".to_owned());
    }
    if is_same_process_up(node, before) {
        return Some("its old process is still running: check that --restart restarts this node".to_owned());
    }
    Some(node_readiness(node).err().unwrap_or_else(|| "it is behind".to_owned()))
}

fn is_same_process_up(now: &NodeStatus, before: &NodeStatus) -> bool {
    let responds = now.ready.is_some();
    responds && now.incarnation == before.incarnation
}
