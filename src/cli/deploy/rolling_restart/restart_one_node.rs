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
};
use crate::{
    cli::{
        CliError,
        admin_client::{
            CAUGHT_UP_LAG_ENTRIES_MAX, NodeStatus, STATUS_POLL_INTERVAL, UpgradeClientImpact, node_readiness,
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
/// How long to wait before printing the reason for the wait.
const WAIT_NOTICE_DELAY: Duration = Duration::from_millis(1500);

/// The state of the step in progress.
pub struct CurrentStep {
    /// The node's status before the step.
    pub node: NodeStatus,
    /// True once a drain has been requested, unless the cluster refused it.
    pub may_be_draining: bool,
    /// True once the node's process may have been stopped or replaced.
    pub may_be_stopped: bool,
    began: Instant,
    /// Number of clients that are expected to move.
    expected: u64,
    /// The clients that moved between `start` and `end`.
    moves: ClientMoves,
    start: MoveCursor,
    end: MoveCursor,
    unrecovered: Unrecovered,
}

impl CurrentStep {
    pub fn new(node: NodeStatus, start: MoveCursor) -> Self {
        Self {
            node,
            may_be_draining: false,
            may_be_stopped: false,
            began: Instant::now(),
            expected: 0,
            moves: ClientMoves::default(),
            end: start.clone(),
            start,
            unrecovered: Unrecovered::default(),
        }
    }

    /// Where the next step starts measuring.
    pub fn end_cursor(&self) -> MoveCursor {
        self.end.clone()
    }
}

impl Deploy {
    /// Restarts one node, in place if requested and possible.
    pub(super) async fn run_step(&mut self, step: &mut CurrentStep, plan: &DeployPlan) -> Result<(), CliError> {
        let id = step.node.id.clone();
        let cluster = self.poller.latest();
        warn_if_upgrade_irreversible(cluster, &id, plan.next_level(&id, cluster), self.options.progress).await;

        let upgraded = if self.options.methods.in_place { self.try_upgrade(step).await? } else { None };
        if upgraded.is_none() {
            self.drain_and_restart(step).await?;
        }

        let took_ms = step.began.elapsed().as_millis() as u64;
        let node = self.poller.latest().node_by_id(&id).cloned().unwrap_or_default();
        self.gate.record_restart(&(&node).into());
        self.done.push(id);
        if node.client != step.node.client {
            let address = node.client.as_deref().unwrap_or_default();
            self.print_progress(&format!("{}: now serves clients at {address}; update the load balancer", node.name));
        }

        let watched = self.watch(step).await;
        let report =
            NodeRestartReport::new(&node.name, step.moves.clone(), step.unrecovered, took_ms).in_place(upgraded);
        self.print_progress(&report.to_string());
        self.reports.push(report);
        watched
    }

    /// Upgrades a node in place. Returns `None` if it has to be restarted instead.
    async fn try_upgrade(&mut self, step: &mut CurrentStep) -> Result<Option<UpgradeClientImpact>, CliError> {
        self.wait_until_safe(step, Phase::BeforeUpgrade).await?;
        self.print_progress(&format!("{}: upgrading in place", step.node.name));
        step.began = Instant::now();
        // Set first, because a signal may cancel the request.
        step.may_be_stopped = true;
        let result = upgrade_node(&mut self.poller, &step.node, self.options.timeout).await;
        step.may_be_stopped = !matches!(result, Err(CliError::NeedsRestart(_) | CliError::Unsafe(_)));
        match result {
            Ok((_, upgraded)) => {
                step.expected = upgraded.closed as u64;
                Ok(Some(upgraded))
            }
            Err(CliError::NeedsRestart(why)) if self.options.methods.command.is_some() => {
                self.print_progress(&format!("{why}; restarting it instead"));
                check_spare_voter(self.poller.latest()).map(|()| None)
            }
            Err(failure) => Err(self.find_cause(step, Phase::BeforeUpgrade, failure).await),
        }
    }

    async fn drain_and_restart(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        let name = step.node.name.clone();
        let timeout = self.options.timeout;
        let command = shell_command_for(self.options.methods.command.as_deref().unwrap_or_default(), &name)?;
        self.wait_until_safe(step, Phase::BeforeDrain).await?;

        let node = self.poller.latest().node_by_id(&step.node.id).unwrap_or(&step.node);
        let sockets = node.sockets.unwrap_or(0) as u64;
        let mut progress = DrainProgress::new(node, self.options.drain_timeout, Instant::now());
        self.print_progress(&format!(
            "{name}: draining ({})",
            pluralize(connections(node).unwrap_or(0) as u64, "socket")
        ));
        step.began = Instant::now();
        step.expected = sockets;
        step.may_be_draining = true;
        let drained = self.poller.send_node_action(&name, "drain").await;
        step.may_be_draining = !matches!(drained, Err(CliError::Unsafe(_)));
        if let Err(failure) = drained {
            return Err(self.find_cause(step, Phase::Draining, failure).await);
        }
        let report = self.options.progress;
        self.wait_until_done_and_safe(step, Phase::Draining, |node, _| progress.observe(node, Instant::now(), report))
            .await?;
        self.wait_until_safe(step, Phase::BeforeStop).await?;

        self.print_progress(&format!("{name}: restarting"));
        step.may_be_stopped = true;
        run_shell_command(&command, timeout, self.options.is_json).await?;
        self.wait_for_return(&step.node).await
    }

    /// Waits until a new incarnation of the node is ready. Its role may have changed, because a spare can take its
    /// vote. The gate is not asked, since there is nothing left to prevent.
    async fn wait_for_return(&mut self, before: &NodeStatus) -> Result<(), CliError> {
        let is_back = |now: &NodeStatus| {
            now.is_operational()
                && now.lag.is_some_and(|lag| lag < CAUGHT_UP_LAG_ENTRIES_MAX)
                && now.incarnation > before.incarnation
        };
        let began = Instant::now();
        loop {
            let status = self.poller.poll().await;
            // The drain token lets only one node drain at a time. The node releases it a moment after it is ready.
            let has_token = status
                .as_ref()
                .is_ok_and(|cluster| cluster.drain.as_ref().is_some_and(|held| held.node == before.name));
            let why = match status.map(|cluster| cluster.node_by_id(&before.id)) {
                Ok(Some(node)) if is_back(node) && has_token => "it still holds the drain token".to_owned(),
                Ok(Some(node)) if is_back(node) => return Ok(()),
                Ok(Some(node)) if node.ready.is_some() && node.incarnation == before.incarnation => {
                    "its old process is still running: check that --restart restarts this node".to_owned()
                }
                Ok(Some(node)) => node_readiness(node).err().unwrap_or_else(|| "it is behind".to_owned()),
                Ok(None) => "it is no longer in the cluster".to_owned(),
                Err(failure) => failure.to_string(),
            };
            if began.elapsed() >= self.options.timeout {
                let seconds = self.options.timeout.as_secs();
                return Err(CliError::failed(format!("it did not become ready again within {seconds} s ({why})")));
            }
            sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    /// Watches a restarted node for `--watch` seconds, and until its clients have returned.
    async fn watch(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        self.poller.prefer_newer_version().await;
        let began = Instant::now();
        let watch = self.options.watch;
        let expected = step.expected;
        let is_done = |_: &NodeStatus, moves: &ClientMoves| {
            let are_back = moves.away() == 0 && moves.moved >= expected;
            let duration = if are_back { watch } else { watch.max(LATE_RETURN_TIMEOUT) };
            Ok(began.elapsed() >= duration)
        };
        let is_last = next_node_to_restart(&self.before, self.poller.latest(), &self.done).is_none();
        self.wait_until_done_and_safe(step, if is_last { Phase::End } else { Phase::Watch }, is_done).await
    }

    async fn wait_until_safe(&mut self, step: &mut CurrentStep, phase: Phase) -> Result<(), CliError> {
        self.wait_until_done_and_safe(step, phase, |_, _| Ok(true)).await
    }

    /// Polls the cluster until `is_done` returns true and the gate lets the deploy continue. A finished drain does not
    /// wait for the gate, which is asked again before the node is stopped.
    async fn wait_until_done_and_safe(
        &mut self,
        step: &mut CurrentStep,
        phase: Phase,
        mut is_done: impl FnMut(&NodeStatus, &ClientMoves) -> Result<bool, CliError>,
    ) -> Result<(), CliError> {
        let mut responded_at = Instant::now();
        let mut gate_last_open_at = Instant::now();
        let mut has_printed_reason = false;
        loop {
            if let Err(failure) = self.poll_moves(step).await {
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
                Some(node) if !matches!(decision, Decision::Stop { .. }) => is_done(node, &step.moves)?,
                _ => false,
            };
            match decision {
                Decision::Stop { why, may_be_intended } => {
                    self.may_be_intended = may_be_intended;
                    return Err(CliError::Failed(why));
                }
                Decision::Continue if is_done => return Ok(()),
                Decision::Continue => gate_last_open_at = Instant::now(),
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
        let is_refused_at_first_node = self.done.is_empty() && !matches!(failure, CliError::Failed(_));
        if is_refused_at_first_node {
            return failure;
        }
        let began = Instant::now();
        while began.elapsed() < CAUSE_TIMEOUT && self.poll_moves(step).await.is_ok() {
            let node = self.poller.latest().node_by_id(&step.node.id);
            let is_old_process_up =
                node.is_some_and(|node| node.ready.is_some() && node.incarnation == step.node.incarnation);
            if !is_old_process_up {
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

    async fn poll_moves(&mut self, step: &mut CurrentStep) -> Result<(), CliError> {
        step.unrecovered.add(self.unrecovered.advance(self.poller.poll().await?));
        if let Some((moves, end)) = step.start.read(&self.poller, step.expected).await? {
            step.end = end;
            step.moves = moves;
        }
        Ok(())
    }

    fn judge(&mut self, step: &CurrentStep, phase: Phase) -> Decision {
        let ClientMoves { moved, recovered, .. } = step.moves;
        let returned_earlier = self.reports.iter().map(NodeRestartReport::recovered).sum();
        let moves = StepMoves { moved, returned: recovered, returned_earlier, elapsed: step.began.elapsed() };
        self.gate.judge(
            &self.poller.latest().into(),
            Step { phase, node: Some(&step.node.id), moves },
            self.began.elapsed(),
        )
    }
}
