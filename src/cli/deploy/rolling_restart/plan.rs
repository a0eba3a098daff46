//! Plans a rolling restart: what will change on each node, and what the operator should know beforehand. The facts come
//! from each node's *preflight*, which checks the binary and settings that the node would restart with.

use std::{collections::BTreeMap, fmt};

use moim_raft::level::{KNOWN, Level};
use serde::Serialize;

use super::{
    RestartMethods,
    waiting_nodes::{is_skipped, waits_for_upgrade},
};
use crate::{
    cli::{
        CliError,
        admin_client::{ClusterPoller, ClusterStatus, NodeStatus},
        deploy::{deploy_check::stopped_learner_warnings, preflight::Preflights, upgrade::check_certificate},
        http_request::trusted_certs::cli_tls_config,
        terminal::output::{pluralize, sanitize_for_terminal},
    },
    config::{
        comparison::SettingChange,
        limit_forecast::{LimitPlan, forecast_limits, is_cluster_limit},
        open_connections::OpenConnections,
    },
    node::upgrade::{FullNodePlan, NodePlan},
};

/// Shown for a node whose preflight response contains no plan.
const NO_PLAN_TEXT: &str = "a node running an earlier version cannot report what will change";

#[derive(Serialize)]
pub struct DeployPlan {
    in_place: bool,
    nodes: Vec<PlannedNode>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct PlannedNode {
    #[serde(skip)]
    id: String,
    #[serde(rename = "node")]
    name: String,
    version: Option<String>,
    /// The node after its restart, according to the preflight.
    next: NodePlan,
    #[serde(skip)]
    warnings: Vec<String>,
    #[serde(skip)]
    limits: Option<LimitPlan>,
}

impl DeployPlan {
    /// Runs each node's preflight.
    ///
    /// # Errors
    /// `Unsafe` if a node would not start, `NeedsRestart` if none of the methods works for it.
    pub async fn request(
        poller: &ClusterPoller,
        methods: &RestartMethods,
        allows_refusals: bool,
    ) -> Result<Self, CliError> {
        let cluster = poller.latest();
        let mut runner = Preflights::new(poller, methods.in_place);
        let mut preflights = Vec::new();
        let mut names_by_refusal = BTreeMap::<_, Vec<_>>::new();
        for node @ NodeStatus { name, .. } in nodes_to_restart(cluster) {
            let preflight = match runner.run(node).await {
                Ok(Some(preflight)) => preflight,
                Ok(None) => NodePlan { unknown: Some(NO_PLAN_TEXT.to_owned()), ..NodePlan::default() }.into(),
                Err(CliError::Unsafe(why)) => {
                    names_by_refusal.entry(why).or_default().push(name.as_str());
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if !allows_refusals {
                check_certificate(name, &preflight)?;
            }
            let has_no_fallback = methods.in_place && methods.command.is_none();
            if has_no_fallback && let Some(why) = &preflight.base.needs_restart {
                return Err(CliError::NeedsRestart(format!("{name}: {why}")));
            }
            preflights.push(preflight);
        }
        if !names_by_refusal.is_empty() {
            let refusals: Vec<_> =
                names_by_refusal.iter().map(|(why, names)| format!("{}: {why}", names.join(", "))).collect();
            return Err(CliError::Unsafe(format!("{}. No node was restarted", refusals.join("\n"))));
        }
        Ok(Self::new(cluster, preflights, methods.in_place))
    }

    /// `preflights` are in the order of [`nodes_to_restart`].
    fn new(cluster: &ClusterStatus, preflights: Vec<FullNodePlan>, in_place: bool) -> Self {
        let planned = |(node, preflight): (&NodeStatus, FullNodePlan)| PlannedNode {
            id: node.id.clone(),
            name: node.name.clone(),
            version: node.version.clone(),
            next: preflight.base,
            warnings: preflight.warnings,
            limits: preflight.limits,
        };
        let nodes: Vec<_> = nodes_to_restart(cluster).zip(preflights).map(planned).collect();

        let mut warnings = Vec::new();
        warnings.extend(level_warning(cluster, &nodes));
        warnings.extend(mixed_versions_warning(&nodes));
        warnings.extend(unreported_refusals_warning(cluster));
        warnings.extend(admin_tls_warning(&nodes));
        warnings.extend(config_warnings(&nodes));
        let limits = nodes.iter().filter_map(|node| Some((node.id.as_str(), node.limits.as_ref()?))).collect();
        warnings.extend(forecast_limits(&limits));
        warnings.extend(stopped_learner_warnings(cluster));
        let waiting = cluster.nodes.iter().filter(|node| waits_for_upgrade(node));
        warnings.extend(waiting.map(|node| format!("{} waits for this upgrade, and is not restarted", node.name)));
        Self { in_place, nodes, warnings }
    }

    pub fn has_warning(&self, warning: &str) -> bool {
        self.warnings.iter().any(|planned| planned == warning)
    }

    /// The highest format level that a node's next binary supports, if known.
    pub fn next_level(&self, id: &str, cluster: &ClusterStatus) -> Option<Level> {
        // A restart can bring in a binary that no preflight has seen, such as a new image. If that has happened to one
        // node, the planned levels of the others cannot be trusted either.
        let runs_unplanned_binary = |planned: &PlannedNode| {
            let running_level = cluster.node_by_id(&planned.id).and_then(|node| node.max_level);
            let levels = running_level.zip(planned.next.max_level);
            !planned.next.is_other_build && levels.is_some_and(|(running, expected)| running > expected)
        };
        if self.nodes.iter().any(runs_unplanned_binary) {
            return None;
        }
        self.nodes.iter().find(|node| node.id == id)?.next.max_level
    }

    pub fn prepare_poller_for_admin_port_changes(&self, poller: &mut ClusterPoller) {
        let changes = || self.nodes.iter().flat_map(|node| &node.next.changes);
        let address_changes =
            changes().filter(|change| ["admin", "advertise-admin"].contains(&change.setting.as_str()));
        for address in address_changes.filter_map(|change| change.to.as_deref()).filter(|to| !to.is_empty()) {
            poller.expect_address(address);
        }
        let switches_tls_off =
            changes().any(|change| change.setting == "admin-tls.cert" && change.to.as_deref() == Some(""));
        if switches_tls_off {
            poller.expect_plain_http();
        }
    }
}

fn nodes_to_restart(cluster: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    cluster.nodes.iter().filter(|node| !is_skipped(node))
}

/// Warns if the cluster's format level will rise. An unknown binary is assumed to be the one running this command.
fn level_warning(cluster: &ClusterStatus, nodes: &[PlannedNode]) -> Option<String> {
    let level = cluster.level?;
    let skipped_levels = cluster.nodes.iter().filter(|node| is_skipped(node)).filter_map(|node| node.max_level);
    let planned_levels = nodes.iter().map(|node| node.next.max_level.unwrap_or(KNOWN.max));
    let next_level = planned_levels.chain(skipped_levels).min()?;
    let condition = if nodes.iter().all(|node| node.next.max_level.is_some()) {
        String::new()
    } else {
        format!("if the new binary is {}, ", crate::VERSION)
    };
    let step = if nodes.len() == 1 { "this step" } else { "the last step" };
    (next_level > level).then(|| {
        format!(
            "{condition}{step} cannot be undone: format level {level} becomes {next_level}, which the older version \
             cannot read"
        )
    })
}

/// Returns the `moim config check` warnings, each prefixed with the nodes it applies to.
fn config_warnings(nodes: &[PlannedNode]) -> Vec<String> {
    let mut names_by_warning = BTreeMap::<_, Vec<_>>::new();
    for node in nodes {
        for warning in &node.warnings {
            names_by_warning.entry(warning).or_default().push(node.name.as_str());
        }
    }
    names_by_warning.into_iter().map(|(warning, names)| format!("{}: {warning}", names.join(", "))).collect()
}

fn mixed_versions_warning(nodes: &[PlannedNode]) -> Option<String> {
    let changes_version = |node: &&PlannedNode| node.next.version.is_some() && node.next.version != node.version;
    let new_version = nodes.iter().find(changes_version)?.next.version.as_ref()?;
    let behind = nodes.iter().filter(|node| node.next.version.as_ref().is_some_and(|next| next != new_version));
    let names: Vec<_> = behind.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| format!("the binary on the disk of {} is not {new_version}", names.join(" and ")))
}

fn admin_tls_warning(nodes: &[PlannedNode]) -> Option<String> {
    let mut changes = nodes.iter().flat_map(|node| &node.next.changes);
    let is_switched_on = changes.any(|change| change.setting == "admin-tls.cert" && change.from.as_deref() == Some(""));
    let why = "the admin ports are switching to TLS: add --admin-ca FILE unless this machine trusts their certificate, \
        or this command will lose contact with them";
    (is_switched_on && cli_tls_config().is_none()).then(|| why.to_owned())
}

fn unreported_refusals_warning(cluster: &ClusterStatus) -> Option<String> {
    let why = "nodes running an earlier version do not report refusals, so a wrong setting may go unnoticed: change \
        settings in a later deploy";
    cluster.nodes.iter().all(|node| node.service.is_none()).then(|| why.to_owned())
}

impl fmt::Display for DeployPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = pluralize(self.nodes.len() as u64, "node");
        let mut lines = vec![if self.in_place {
            format!("plan: upgrade {nodes} in place")
        } else {
            format!("plan: restart {nodes}")
        }];
        for node in &self.nodes {
            let next = &node.next;
            lines.push(format!("  {}: {}", node.name, describe_versions(node)));
            let keeps_connections = self.in_place && next.needs_restart.is_none();
            for change in &next.changes {
                let effect = if keeps_connections { effect_on_open_connections(change) } else { "" };
                lines.push(format!("    {}{effect}", describe_change(change)));
            }
            if self.in_place
                && let Some(why) = &next.needs_restart
            {
                lines.push(format!("    it will be restarted: {why}"));
            } else if let Some(why) = &next.unknown {
                lines.push(format!("    {why}"));
            }
        }
        lines.extend(self.warnings.iter().map(|warning| format!("  warning: {warning}")));
        f.write_str(&lines.iter().map(sanitize_for_terminal).collect::<Vec<_>>().join("\n"))
    }
}

fn describe_versions(PlannedNode { version, next, .. }: &PlannedNode) -> String {
    let version = version.as_deref().unwrap_or("?");
    if next.version.as_deref() != Some(version) {
        format!("{version} -> {}", next.version.as_deref().unwrap_or("?"))
    } else if next.is_other_build {
        format!("{version}, different build")
    } else if next.changes.is_empty() {
        format!("{version}, unchanged")
    } else {
        format!("{version}, with changed settings")
    }
}

fn effect_on_open_connections(change: &SettingChange) -> &'static str {
    match change.open_connections {
        Some(OpenConnections::Stay) => "",
        Some(OpenConnections::Recheck) => " (clients that it no longer admits reconnect)",
        Some(OpenConnections::Reconnect) => " (clients reconnect)",
        None => " (clients may reconnect)",
    }
}

fn describe_change(SettingChange { setting, from, to, .. }: &SettingChange) -> String {
    let (Some(from), Some(to)) = (from, to) else {
        return format!("{setting} is set, which only the new version supports");
    };
    let concerns_balancer = match setting.as_str() {
        "client" | "proxy-protocol" => true,
        "tls.cert" => from.is_empty() || to.is_empty(),
        _ => false,
    };
    // A change can show the same value twice: the cluster overrides it, or it differs only in a masked secret.
    let note = if concerns_balancer {
        " (update the load balancer)"
    } else if from != to {
        ""
    } else if is_cluster_limit(setting) {
        " (the cluster keeps its value)"
    } else {
        " (the hidden part changes)"
    };
    format!("{setting}: \"{from}\" -> \"{to}\"{note}")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn plan_text(level: Level, plans: Value) -> String {
        let plans: Vec<FullNodePlan> = serde_json::from_value(plans).expect("plans");
        let nodes: Vec<_> = ["a", "b", "c"][..plans.len()]
            .iter()
            .map(|name| json!({ "name": name, "role": "voter", "version": "1", "service": {} }))
            .collect();
        let cluster = serde_json::from_value(json!({ "level": level, "nodes": nodes })).expect("a response");
        DeployPlan::new(&cluster, plans, true).to_string()
    }

    #[test]
    fn plan_names_versions_changes_and_the_node_that_stays_behind() {
        let changes = json!([
            { "setting": "client", "from": "0.0.0.0:1", "to": "0.0.0.0:2", "open_connections": "reconnect" },
            { "setting": "later" },
        ]);
        let plans = json!([
            { "version": "2", "max_level": 4, "changes": changes },
            { "version": "2", "max_level": 4, "needs_restart": "too old" },
            { "version": "1", "max_level": 3 },
        ]);
        let expected = r#"plan: upgrade 3 nodes in place
  a: 1 -> 2
    client: "0.0.0.0:1" -> "0.0.0.0:2" (update the load balancer) (clients reconnect)
    later is set, which only the new version supports (clients may reconnect)
  b: 1 -> 2
    it will be restarted: too old
  c: 1, unchanged
  warning: the binary on the disk of c is not 2"#;
        assert_eq!(plan_text(3, plans), expected);
    }

    #[test]
    fn plan_of_a_lone_node_says_what_cannot_be_undone() {
        let known_binary = plan_text(3, json!([{ "max_level": 4 }]));
        assert!(known_binary.contains("warning: this step cannot be undone: format level 3 becomes 4"));
        let unknown_binary = plan_text(3, json!([{}]));
        assert!(unknown_binary.contains("warning: if the new binary is"));
        let already_at_highest_level = plan_text(KNOWN.max, json!([{}]));
        assert!(!already_at_highest_level.contains("warning"));
    }
}
