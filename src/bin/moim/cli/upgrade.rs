//! `moim upgrade`: replaces a node's process by the program that is on its disk now. Its clients stay connected.

use std::time::{Duration, Instant};

use clap::Args;
use tokio::time::sleep;

use super::{
    CliError,
    admin_client::{
        AdminClient, AdminConnectionArgs, ClusterStatus, NodeStatus, UpgradeClientImpact, describe_upgrade_outcome,
        node_readiness,
    },
    node_membership::parse_node_name,
    print_error, print_stdout,
};

/// Timeout for the new process to become ready.
const UPGRADE_READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a ready node to report the effect on its clients.
const UPGRADE_OUTCOME_TIMEOUT: Duration = Duration::from_secs(8);
const UPGRADE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay after the warning that the upgrade is irreversible, so that the operator can stop the command.
const IRREVERSIBLE_WARNING_DELAY: Duration = Duration::from_secs(3);

#[derive(Args)]
#[command(after_help = "\
Replace the old program on disk with the new one first. It is checked before anything is stopped.

Examples:
  moim upgrade                                 the node of this machine
  moim upgrade node2 --admin a:3100,b:3100,c:3100")]
pub struct UpgradeCommand {
    /// The node's name [default: the node at the address of --admin, if that is one]
    #[arg(value_parser = parse_node_name)]
    node: Option<String>,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl UpgradeCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let admin = self.admin.open_client_for_change()?;
        let cluster = admin.cluster_status().await?;
        let node = choose_node_to_upgrade(&cluster, self.node.as_deref(), admin.has_one_address())?;
        warn_if_upgrade_irreversible(&admin.avoiding_node(&cluster, &node.name), &node.name, print_error).await;
        print_stdout(&format!("{}\n", upgrade_and_describe(&admin, node).await?));
        Ok(())
    }
}

/// Upgrades the node whose admin port is at this address, as `moim upgrade` does. Returns the same line.
pub async fn upgrade_at_address(address: String) -> Result<String, CliError> {
    let admin = AdminClient::for_address(address);
    let cluster = admin.cluster_status().await?;
    upgrade_and_describe(&admin, choose_node_to_upgrade(&cluster, None, true)?).await
}

async fn upgrade_and_describe(admin: &AdminClient, node: &NodeStatus) -> Result<String, CliError> {
    let (version, upgraded) = upgrade_node(admin, node).await?;
    Ok(format!("{} runs {version}: {}", node.name, describe_upgrade_outcome(&upgraded)))
}

/// Finds the node with this name. Without a name, returns the node that responded, if no other node could have.
fn choose_node_to_upgrade<'a>(
    cluster: &'a ClusterStatus,
    name: Option<&str>,
    has_one_address: bool,
) -> Result<&'a NodeStatus, CliError> {
    let named = |name: &str| cluster.nodes.iter().find(|node| node.name == name);
    let names = || cluster.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
    match (name, &cluster.nodes[..]) {
        (None, [node]) => Ok(node),
        (None, _) => named(&cluster.node)
            .filter(|_| has_one_address)
            .ok_or_else(|| CliError::Usage(format!("name the node: moim upgrade NAME; there are {}", names()))),
        (Some(name), _) => {
            named(name).ok_or_else(|| CliError::Usage(format!("there is no node \"{name}\"; there are {}", names())))
        }
    }
}

/// Upgrades a node in place, and waits until it is ready again. Returns its version, and the effect on its clients.
///
/// # Errors
/// `NeedsRestart` if this can never be done with this node. `Unsafe` if something has to be fixed first; the node then
/// continues as before.
pub async fn upgrade_node(admin: &AdminClient, node: &NodeStatus) -> Result<(String, UpgradeClientImpact), CliError> {
    let name = &node.name;
    if node.ready.is_none() {
        return Err(CliError::failed(format!("{name} does not respond: see its log, and start it if it is down")));
    }
    let mut moved = None;
    let no_response = match admin.request_upgrade(name).await {
        Ok(response) => {
            moved = response["admin"].as_str().map(|address| admin.with_extra_address(address));
            None
        }
        // The response may be lost with the process.
        Err(CliError::Failed(why)) => Some(why),
        // The node's name is known, so the 404 means that its version does not know the route.
        Err(CliError::Usage(_)) => {
            return Err(CliError::NeedsRestart(format!("{name}: its version cannot be upgraded in place")));
        }
        Err(CliError::NeedsRestart(why)) => return Err(CliError::NeedsRestart(format!("{name}: {why}"))),
        Err(CliError::Unsafe(why)) => return Err(CliError::Unsafe(format!("{name}: {why}"))),
        Err(failure) => return Err(failure),
    };
    let (admin, requested_at, mut ready_since) = (moved.as_ref().unwrap_or(admin), Instant::now(), None);
    loop {
        // A missing response is normal for a moment, because the polled node may be the one that is replaced.
        let nodes = admin.cluster_status().await.map_or(Vec::new(), |cluster| cluster.nodes);
        // Its name may have changed with its settings.
        let ready = nodes.into_iter().find(|now| now.id == node.id && node_readiness(now).is_ok());
        match (ready, &no_response) {
            (Some(now), _) if now.incarnation > node.incarnation => {
                if let Some(upgraded) = now.upgraded {
                    if let Some(why) = upgraded.failed {
                        return Err(CliError::Unsafe(format!(
                            "{name}: the new program could not start, and the former one goes on with its settings: {why}"
                        )));
                    }
                    return Ok((now.version.unwrap_or_default(), upgraded));
                }
                ready_since.get_or_insert_with(Instant::now);
            }
            // The old process is still there, so it is not being replaced.
            (Some(_), Some(why)) => return Err(CliError::failed(why)),
            _ => {}
        }
        if ready_since.is_some_and(|since: Instant| since.elapsed() > UPGRADE_OUTCOME_TIMEOUT) {
            return Err(CliError::failed(format!(
                "{name} is ready again, but its process was started anew: its clients have reconnected. See its log for the reason"
            )));
        }
        if requested_at.elapsed() > UPGRADE_READY_TIMEOUT {
            return Err(CliError::failed(format!(
                "{name} is not ready {} s after its process was replaced: see its log, and start it if it is down",
                UPGRADE_READY_TIMEOUT.as_secs()
            )));
        }
        sleep(UPGRADE_POLL_INTERVAL).await;
    }
}

/// Warns if no rollback is possible once this node runs the new version, and leaves a moment to stop. The status comes
/// from the other nodes, because a node with an older version may not know the levels of the cluster's nodes.
pub async fn warn_if_upgrade_irreversible(others: &AdminClient, name: &str, warn: impl Fn(&str)) {
    // There is no warning if no node responds: the next step uses the same nodes, and reports the error.
    let cluster = others.cluster_status().await.ok();
    if let Some(warning) = cluster.and_then(|cluster| no_rollback_warning(&cluster, name)) {
        warn(&warning);
        sleep(IRREVERSIBLE_WARNING_DELAY).await;
    }
}

/// Warning before the last node of an upgrade. The others can roll back to the older version as long as one node runs
/// it. When all run the newer one, the cluster's level rises, and the older version no longer understands the data.
fn no_rollback_warning(cluster: &ClusterStatus, name: &str) -> Option<String> {
    let level = cluster.level?;
    let (last, others): (Vec<&NodeStatus>, Vec<&NodeStatus>) = cluster.nodes.iter().partition(|node| node.name == name);
    let next = others.iter().map(|node| node.max_level).min()??;
    (last.first()?.max_level? <= level && level < next).then(|| {
        format!(
            "{name}: the last node with the older version. Once it runs the new one, no node can go back to the older one \
             (level {level} becomes {next}). Ctrl-C stops here"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_cluster_status() -> ClusterStatus {
        let nodes = ["a", "b", "c"].map(|name| serde_json::json!({ "name": name }));
        serde_json::from_value(serde_json::json!({ "node": "b", "nodes": nodes })).expect("a response")
    }

    #[test]
    fn upgrade_defaults_to_the_responding_node() {
        let mut cluster = sample_cluster_status();
        let chosen = |cluster: &ClusterStatus, name, is_one| {
            choose_node_to_upgrade(cluster, name, is_one).ok().map(|node| node.name.clone())
        };
        assert_eq!(chosen(&cluster, None, true).as_deref(), Some("b"));
        assert_eq!(chosen(&cluster, None, false), None, "any of them may have responded");
        assert_eq!(chosen(&cluster, Some("c"), true).as_deref(), Some("c"));
        assert_eq!(chosen(&cluster, Some("d"), true), None);
        cluster.nodes.truncate(1);
        assert_eq!(chosen(&cluster, None, false).as_deref(), Some("a"), "a node that is alone");
    }

    #[test]
    fn only_the_last_upgraded_node_gets_the_no_rollback_warning() {
        let warning = |level: u16, max_levels: [Option<u16>; 3]| {
            let mut cluster = sample_cluster_status();
            cluster.level = Some(level);
            for (node, max_level) in cluster.nodes.iter_mut().zip(max_levels) {
                node.max_level = max_level;
            }
            no_rollback_warning(&cluster, "c")
        };
        let text = warning(2, [Some(3), Some(4), Some(2)]).expect("a warning");
        assert!(text.contains("no node can go back") && text.contains("level 2 becomes 3"), "{text}");
        assert_eq!(warning(2, [Some(3), Some(2), Some(2)]), None, "another node has the older version too");
        assert_eq!(warning(3, [Some(3), Some(3), Some(3)]), None, "no upgrade");
        assert_eq!(warning(2, [Some(3), None, Some(2)]), None, "a version that does not report its level");
    }
}
