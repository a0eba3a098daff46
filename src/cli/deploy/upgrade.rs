//! `moim upgrade`: replaces a node's process with the binary currently on its disk, while its clients stay connected.
//! It also provides the warning before a step that rules out a rollback, including the removal of a node.

use std::time::{Duration, Instant};

use clap::Args;
use moim_raft::level::{KNOWN, Level};
use tokio::time::sleep;

use super::{
    deploy_check::{UpgradeGate, warn_of_stopped_learners},
    preflight::Preflights,
};
use crate::{
    cli::{
        CliError,
        admin_client::{
            AdminClient, AdminConnectionArgs, ClusterPoller, ClusterStatus, NodeStatus, STATUS_POLL_INTERVAL,
            UpgradeClientImpact, describe_upgrade_outcome, find_node, node_names, node_readiness,
        },
        cluster::node_membership::parse_node_name,
        print_error, print_progress, print_stdout,
        terminal::output::sanitize_for_terminal,
    },
    config::{comparison::SettingChange, limit_forecast::forecast_limits, open_connections::OpenConnections},
    node::upgrade::FullNodePlan,
};

const UPGRADE_READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a ready node to report the impact on its clients. It must first resume its tunnels to other nodes.
const UPGRADE_OUTCOME_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to pause after warning that a step is irreversible, so that the operator can cancel.
const IRREVERSIBLE_WARNING_DELAY: Duration = Duration::from_secs(3);

#[derive(Args)]
#[command(after_help = "\
Install the new binary over the old one first. It is checked before anything is stopped.

Examples:
  moim upgrade                                 the local node
  moim upgrade node2 --admin a:3100,b:3100,c:3100")]
pub struct UpgradeCommand {
    /// The node's name, or its id [default: the node at --admin, if that is a single address]
    #[arg(value_parser = parse_node_name)]
    node: Option<String>,
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Continue even if this node or another one refuses users
    #[arg(long)]
    allow_refusals: bool,
}

impl UpgradeCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let admin = self.admin.open_client_for_change().await?;
        let has_one_address = admin.leads_to_one_node().await;
        let mut poller = ClusterPoller::open(admin).await?;
        let node = choose_node_to_upgrade(poller.latest(), self.node.as_deref(), has_one_address)?.clone();
        // An older node may not know which levels the others support.
        poller.prefer_newer_version().await;
        warn_of_stopped_learners(poller.latest());

        let mut gate = UpgradeGate::new(poller.latest(), &node.id, self.allow_refusals);
        if let Some(why) = gate.check_before(&mut poller).await? {
            return Err(CliError::Unsafe(format!(
                "{} was not upgraded, because it still serves clients, and {why}. Correct the settings and upgrade the \
                 faulty node first. If this is intended, run \"moim upgrade --allow-refusals\"",
                node.name
            )));
        }

        let in_place = true;
        let plan = match Preflights::new(&poller, in_place).run(&node).await {
            Err(CliError::Unsafe(why)) => return Err(CliError::Unsafe(format!("{}: {why}", node.name))),
            // The upgrade itself reports any other failure.
            preflight => preflight.ok().flatten().unwrap_or_default(),
        };
        if !self.allow_refusals {
            check_certificate(&node.name, &plan)?;
        }
        if let Some(notice) = reconnect_notice(&plan.base.changes) {
            print_progress(&sanitize_for_terminal(format!("{}: {notice}", node.name)));
        }
        let forecast = forecast_limits(&plan.limits.iter().map(|limits| (node.id.as_str(), limits)).collect());
        for warning in plan.warnings.iter().chain(&forecast) {
            print_error(&sanitize_for_terminal(format!("warning: {warning}")));
        }
        warn_if_upgrade_irreversible(poller.latest(), &node.id, plan.base.max_level, print_error).await;

        print_stdout(&format!("{}\n", upgrade_and_describe(poller, &node, gate).await?));
        Ok(())
    }
}

/// Upgrades the node at this admin address as `moim upgrade` does, and returns the summary line.
pub async fn upgrade_at_address(address: String) -> Result<String, CliError> {
    let poller = ClusterPoller::open(AdminClient::for_address(address)).await?;
    let has_one_address = true;
    let node = choose_node_to_upgrade(poller.latest(), None, has_one_address)?.clone();
    let allows_refusals = false;
    let gate = UpgradeGate::new(poller.latest(), &node.id, allows_refusals);
    upgrade_and_describe(poller, &node, gate).await
}

async fn upgrade_and_describe(
    mut poller: ClusterPoller,
    node: &NodeStatus,
    gate: UpgradeGate,
) -> Result<String, CliError> {
    let (version, upgraded) = upgrade_node(&mut poller, node, UPGRADE_READY_TIMEOUT).await?;
    let line = format!("{} runs {version}: {}", node.name, describe_upgrade_outcome(&upgraded));
    match gate.check_after(&mut poller, upgraded.closed as u64).await? {
        None => Ok(line),
        Some(why) => Err(CliError::failed(format!(
            "{line}. But it has a new problem ({why}). Remove the cause or restore the previous settings, and upgrade \
             it again"
        ))),
    }
}

/// Refuses a plan that would replace a working certificate with one that clients reject.
pub fn check_certificate(name: &str, plan: &FullNodePlan) -> Result<(), CliError> {
    let Some(flaw) = &plan.certificate_flaw else { return Ok(()) };
    Err(CliError::Unsafe(format!(
        "{name}: clients would reject the new certificate in tls.cert: {flaw}. Correct the file or, if this is intended, \
         add --allow-refusals. No node was restarted"
    )))
}

/// Says which of these changes make clients reconnect. Only the changes with the widest effect are named.
fn reconnect_notice(changes: &[SettingChange]) -> Option<String> {
    let notice = |effect, who: &str| {
        let causes = changes.iter().filter(|change| change.open_connections == effect);
        let names: Vec<_> = causes.map(|change| change.setting.as_str()).collect();
        let verb = if names.len() == 1 { "changes" } else { "change" };
        (!names.is_empty()).then(|| format!("{who}, because {} {verb}", names.join(" and ")))
    };
    let unknown_effect = None;
    notice(Some(OpenConnections::Reconnect), "clients reconnect")
        .or_else(|| notice(Some(OpenConnections::Recheck), "clients that are no longer admitted reconnect"))
        .or_else(|| notice(unknown_effect, "clients may reconnect"))
}

/// Finds the named node. Without a name, it picks the node that responded, provided that no other could have.
fn choose_node_to_upgrade<'a>(
    cluster: &'a ClusterStatus,
    name: Option<&str>,
    has_one_address: bool,
) -> Result<&'a NodeStatus, CliError> {
    match (name, &cluster.nodes[..]) {
        (Some(name), _) => find_node(cluster, name),
        (None, [node]) => Ok(node),
        (None, _) if has_one_address && let Ok(responder) = find_node(cluster, &cluster.node) => Ok(responder),
        (None, _) => {
            Err(CliError::Usage(format!("specify a node: moim upgrade NAME; the nodes are {}", node_names(cluster))))
        }
    }
}

/// Upgrades a node in place, and waits until it is ready again and any clients that must reconnect have left. Returns
/// its new version and the impact on its clients.
///
/// # Errors
/// `NeedsRestart` if this node can never be upgraded in place. `Unsafe` if something must be fixed first, in which case
/// the node keeps running as before.
pub async fn upgrade_node(
    poller: &mut ClusterPoller,
    node: &NodeStatus,
    timeout: Duration,
) -> Result<(String, UpgradeClientImpact), CliError> {
    let name = &node.name;
    if node.ready.is_none() {
        return Err(CliError::failed(format!("{name} does not respond: see its log, and start it if it is down")));
    }

    let request_error = match poller.client().request_upgrade(poller.latest(), node).await {
        Ok(response) => {
            if let Some(address) = response["admin"].as_str() {
                poller.expect_address(address);
            }
            None
        }
        // The response may have been lost when the process was replaced.
        Err(CliError::Failed(why)) => Some(why),
        // `Usage` stands for a 404. The node exists, so its version must lack this route.
        Err(CliError::Usage(_)) => {
            return Err(CliError::NeedsRestart(format!("{name}: its version cannot be upgraded in place")));
        }
        Err(CliError::NeedsRestart(why)) => return Err(CliError::NeedsRestart(format!("{name}: {why}"))),
        Err(CliError::Unsafe(why)) => return Err(CliError::Unsafe(format!("{name}: {why}"))),
        Err(failure) => return Err(failure),
    };

    wait_for_upgrade(poller, node, timeout, request_error).await
}

#[derive(Clone, Copy)]
enum UpgradeWait {
    /// For the new process to become ready, or for the clients that it disconnects to leave.
    ForProgress { since: Instant },
    /// For the ready process to report an outcome. It never does if it was restarted instead of upgraded.
    ForOutcome { since: Instant },
}

/// Polls for the upgrade's outcome. `request_error` is set if the request failed but may still have arrived.
async fn wait_for_upgrade(
    poller: &mut ClusterPoller,
    node: &NodeStatus,
    timeout: Duration,
    request_error: Option<String>,
) -> Result<(String, UpgradeClientImpact), CliError> {
    let name = &node.name;
    let mut wait = UpgradeWait::ForProgress { since: Instant::now() };
    loop {
        // Polls may fail briefly, because the responding node may be the one being replaced. The node is looked up by
        // id, since its name may have changed with its settings.
        let polled = poller.poll().await.map(|cluster| cluster.node_by_id(&node.id).cloned().unwrap_or_default());
        if let Ok(now) = &polled
            && now.is_operational()
        {
            let is_new_process = now.incarnation > node.incarnation;
            if is_new_process {
                match &now.upgraded {
                    Some(impact @ UpgradeClientImpact { failed: Some(why), .. }) => {
                        return Err(CliError::Unsafe(format!(
                            "{name}: the new binary could not start, and the previous one continues with its settings: \
                             {why} ({})",
                            describe_upgrade_outcome(impact)
                        )));
                    }
                    Some(impact) if impact.leaving == 0 => {
                        return Ok((now.version.clone().unwrap_or_default(), impact.clone()));
                    }
                    // Clients are still leaving. The node enforces a deadline for them, so the timeout starts over.
                    Some(_) => wait = UpgradeWait::ForProgress { since: Instant::now() },
                    None => {
                        if let UpgradeWait::ForProgress { .. } = wait {
                            wait = UpgradeWait::ForOutcome { since: Instant::now() };
                        }
                    }
                }
            } else if let Some(why) = &request_error {
                // The old process is still serving, so the request really failed.
                return Err(CliError::failed(why));
            }
        }

        match wait {
            UpgradeWait::ForOutcome { since } if since.elapsed() > UPGRADE_OUTCOME_TIMEOUT => {
                return Err(CliError::failed(format!(
                    "{name} is ready again, but its process was restarted: its clients have reconnected. See its log \
                     for the reason"
                )));
            }
            UpgradeWait::ForProgress { since } if since.elapsed() > timeout => {
                return Err(CliError::failed(describe_timeout(name, timeout, polled)));
            }
            _ => sleep(STATUS_POLL_INTERVAL).await,
        }
    }
}

fn describe_timeout(name: &str, timeout: Duration, last_poll: Result<NodeStatus, CliError>) -> String {
    let seconds = timeout.as_secs();
    match last_poll {
        Ok(now) => format!(
            "{name} is not ready {seconds} s after its process was replaced ({}): see its log, and start it if it is down",
            node_readiness(&now).err().unwrap_or_else(|| "its old process is still running".to_owned())
        ),
        Err(why) => {
            format!("{name} cannot be reached {seconds} s after its process was replaced, but may be running: {why}")
        }
    }
}

/// Warns and pauses if upgrading this node rules out a rollback. `next_level` is the highest level that the new version
/// supports, if known.
pub async fn warn_if_upgrade_irreversible(
    cluster: &ClusterStatus,
    id: &str,
    next_level: Option<Level>,
    warn: impl Fn(&str),
) {
    if let Some(warning) = no_rollback_warning(cluster, id, next_level, "runs the new one") {
        warn(&warning);
        sleep(IRREVERSIBLE_WARNING_DELAY).await;
    }
}

/// Warns and pauses if removing this node rules out a rollback.
pub async fn warn_if_removal_irreversible(cluster: &ClusterStatus, id: &str) {
    let others = cluster.nodes.iter().filter(|node| node.id != id);
    let next_level = others.filter_map(|node| node.max_level).min();
    if let Some(warning) = next_level.and_then(|next| no_rollback_warning(cluster, id, Some(next), "is removed")) {
        print_error(&warning);
        sleep(IRREVERSIBLE_WARNING_DELAY).await;
    }
}

/// Returns a warning if `id` is the last node on the older version. A rollback is possible only while such a node
/// exists: without it the cluster's level rises, and the older version can no longer read the data.
fn no_rollback_warning(cluster: &ClusterStatus, id: &str, next_level: Option<Level>, change: &str) -> Option<String> {
    let level = cluster.level?;
    // An unknown binary is assumed to be the one running this command.
    let mut level_after = next_level.unwrap_or(KNOWN.max);
    for other in cluster.nodes.iter().filter(|node| node.id != id) {
        level_after = level_after.min(other.max_level?);
    }
    let node = cluster.nodes.iter().find(|node| node.id == id)?;
    let name = &node.name;
    let holds_level_back = node.max_level? <= level;
    (holds_level_back && level < level_after).then(|| {
        format!(
            "{name}: the last node with the older version. Once it {change}, no node can go back to the older \
             one (level {level} becomes {level_after}). Press Ctrl-C to cancel"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_cluster_status() -> ClusterStatus {
        let nodes = ["a", "b", "c"].map(|name| serde_json::json!({ "id": name, "name": name }));
        serde_json::from_value(serde_json::json!({ "node": "b", "nodes": nodes })).expect("a response")
    }

    #[test]
    fn upgrade_defaults_to_the_responding_node() {
        let mut cluster = sample_cluster_status();
        let chosen = |cluster: &ClusterStatus, name, has_one_address| {
            choose_node_to_upgrade(cluster, name, has_one_address).ok().map(|node| node.name.clone())
        };
        assert_eq!(chosen(&cluster, None, true).as_deref(), Some("b"));
        assert_eq!(chosen(&cluster, None, false), None, "any of them may have responded");
        assert_eq!(chosen(&cluster, Some("c"), true).as_deref(), Some("c"));
        assert_eq!(chosen(&cluster, Some("d"), true), None);
        cluster.nodes.truncate(1);
        assert_eq!(chosen(&cluster, None, false).as_deref(), Some("a"), "a node that is alone");
    }

    #[test]
    fn notice_names_the_changes_with_the_widest_effect() {
        let notice = |changes: &[(&str, &str)]| {
            let change =
                |(setting, effect): &(_, _)| serde_json::json!({ "setting": setting, "open_connections": effect });
            reconnect_notice(&serde_json::from_value::<Vec<_>>(changes.iter().map(change).collect()).expect("changes"))
        };
        let all = [("log.filter", "stay"), ("namespaces", "recheck"), ("auth", "reconnect"), ("can", "reconnect")];
        assert_eq!(notice(&all[..1]), None);
        assert!(notice(&all[..2]).is_some_and(|text| text.ends_with("admitted reconnect, because namespaces changes")));
        assert_eq!(notice(&all).as_deref(), Some("clients reconnect, because auth and can change"));
    }

    #[test]
    fn lone_node_gets_the_no_rollback_warning_unless_its_level_stays() {
        let mut cluster = sample_cluster_status();
        cluster.nodes.truncate(1);
        cluster.level = Some(6);
        cluster.nodes[0].max_level = Some(6);
        let warns = |next_level| no_rollback_warning(&cluster, "a", next_level, "restarts").is_some();
        assert!(warns(None), "an unknown binary is assumed to be this one, whose level is higher");
        assert!(warns(Some(7)));
        assert!(!warns(Some(6)));
    }

    #[test]
    fn only_the_last_upgraded_node_gets_the_no_rollback_warning() {
        let warning = |level: u16, max_levels: [Option<u16>; 3]| {
            let mut cluster = sample_cluster_status();
            cluster.level = Some(level);
            for (node, max_level) in cluster.nodes.iter_mut().zip(max_levels) {
                node.max_level = max_level;
            }
            no_rollback_warning(&cluster, "c", None, "restarts")
        };
        let text = warning(2, [Some(3), Some(4), Some(2)]).expect("a warning");
        assert!(text.contains("no node can go back") && text.contains("level 2 becomes 3"), "{text}");
        assert_eq!(warning(2, [Some(3), Some(2), Some(2)]), None, "another node has the older version too");
        assert_eq!(warning(3, [Some(3), Some(3), Some(3)]), None, "no upgrade");
        assert_eq!(warning(2, [Some(3), None, Some(2)]), None, "a version that does not report its level");
    }
}
