//! The report of a rolling restart, as text or JSON: the impact on clients, and the versions running afterwards.

use std::{collections::BTreeMap, fmt};

use serde::Serialize;
use serde_json::{Value, json};

use super::{client_moves::ClientMoves, plan::DeployPlan, unrecovered::Unrecovered};
use crate::cli::{
    CliError,
    admin_client::{ClusterStatus, NodeStatus, UpgradeClientImpact, describe_upgrade_outcome},
    terminal::output::pluralize,
};

/// How one node's restart affected its clients, or the sum of several such reports.
pub struct NodeRestartReport {
    node: String,
    moves: ClientMoves,
    /// Clients that missed events, or may have.
    unrecovered: Unrecovered,
    /// Duration of the whole step, including the drain.
    took_ms: u64,
    /// Set if the node was upgraded in place.
    in_place: Option<UpgradeClientImpact>,
}

/// A *gap* is how long a client was disconnected.
#[derive(Serialize, Clone, Copy, Debug, PartialEq)]
struct ReconnectGapPercentiles {
    p50: u64,
    p99: u64,
    max: u64,
}

impl NodeRestartReport {
    pub fn new(node: &str, moves: ClientMoves, unrecovered: Unrecovered, took_ms: u64) -> Self {
        Self { node: node.to_owned(), moves, unrecovered, took_ms, in_place: None }
    }

    pub fn recovered(&self) -> u64 {
        self.moves.recovered
    }

    /// Records an upgrade in place, if any. The moved clients are then those whose connections could not be kept.
    pub fn with_upgrade(self, upgraded: Option<UpgradeClientImpact>) -> Self {
        Self { in_place: upgraded, ..self }
    }

    fn total_moved(&self) -> u64 {
        self.moves.moved + self.unrecovered.moved_without_recovery
    }

    /// The figures that the JSON report contains both per node and in total.
    fn totals_json(&self) -> Value {
        let Self { moves, unrecovered, took_ms, .. } = self;
        json!({
            "moved": self.total_moved(), "recovered": moves.recovered, "lost": moves.lost, "away": moves.away(),
            "replays_refused": unrecovered.replays_refused, "without_recovery": unrecovered.moved_without_recovery,
            "gap_ms": reconnect_gap_percentiles(moves), "took_ms": took_ms,
        })
    }

    fn to_json(&self) -> Value {
        let mut json = self.totals_json();
        json["node"] = json!(self.node);
        if let Some(upgraded) = &self.in_place {
            json["in_place"] = json!(upgraded);
        }
        json
    }
}

impl fmt::Display for NodeRestartReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, moves, unrecovered, took_ms, in_place } = self;
        write!(f, "{node}: ")?;
        if let Some(upgraded) = in_place {
            f.write_str(&describe_upgrade_outcome(upgraded))?;
        } else if moves.moved == 0 && unrecovered.moved_without_recovery > 0 {
            let clients = pluralize(self.total_moved(), "client");
            write!(f, "{clients} moved (all on workers without recovery, not tracked)")?;
        } else {
            write!(f, "{} moved", pluralize(self.total_moved(), "client"))?;
            if unrecovered.moved_without_recovery > 0 {
                write!(f, " ({} on workers without recovery, not tracked)", unrecovered.moved_without_recovery)?;
            }
            write!(f, ", {} reconnected, ", moves.recovered)?;
            match (moves.lost, moves.away()) {
                (lost, 0) => write!(f, "{lost} lost, ")?,
                (0, away) => write!(f, "{away} not back yet, ")?,
                (lost, away) => write!(f, "{lost} lost, {away} not back yet, ")?,
            }
            match reconnect_gap_percentiles(moves) {
                Some(ReconnectGapPercentiles { p50, p99, max }) => {
                    write!(f, "gap p50 {p50} ms, p99 {p99} ms, max {max} ms")?
                }
                None => write!(f, "no gaps")?,
            }
        }
        if unrecovered.replays_refused > 0 {
            write!(f, ", {} refused", pluralize(unrecovered.replays_refused, "replay"))?;
        }
        write!(f, ", took {:.1} s", *took_ms as f64 / 1000.0)
    }
}

/// The version of each node at the end of a deploy.
#[derive(Default)]
pub struct NodeVersions {
    versions: BTreeMap<String, String>,
    /// Nodes that were restarted but do not run the deployed version.
    behind: Vec<String>,
}

impl NodeVersions {
    /// `restarted` contains the ids of the nodes that the deploy restarted.
    pub fn new(before: &ClusterStatus, now: &ClusterStatus, restarted: &[String]) -> Self {
        let has_changed =
            |node: &NodeStatus| before.node_by_id(&node.id).is_some_and(|old| old.version != node.version);
        let version_count = |node: &NodeStatus| now.nodes.iter().filter(|other| other.version == node.version).count();
        // Infer the deployed version. Prefer one that changed, then the highest format level, then the most common.
        let deployed_version = now
            .nodes
            .iter()
            .max_by_key(|node| (has_changed(node), node.max_level, version_count(node)))
            .map(|node| &node.version);
        let is_behind = |node: &&NodeStatus| {
            restarted.contains(&node.id) && deployed_version.is_some_and(|version| *version != node.version)
        };
        let version = |node: &NodeStatus| (node.name.clone(), node.version.clone().unwrap_or_else(|| "?".to_owned()));
        Self {
            versions: now.nodes.iter().map(version).collect(),
            behind: now.nodes.iter().filter(is_behind).map(|node| node.name.clone()).collect(),
        }
    }
}

impl fmt::Display for NodeVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries: Vec<_> = self.versions.iter().map(|(name, version)| format!("{name} {version}")).collect();
        if !entries.is_empty() {
            writeln!(f, "versions: {}", entries.join(", "))?;
        }
        for (name, version) in self.versions.iter().filter(|(name, _)| self.behind.contains(name)) {
            writeln!(f, "{name} was not upgraded: it still runs {version}. Install the new binary there")?;
        }
        Ok(())
    }
}

#[derive(Default)]
pub struct DeployReport {
    pub plan: Option<DeployPlan>,
    pub steps: Vec<NodeRestartReport>,
    pub versions: NodeVersions,
}

impl DeployReport {
    pub fn to_json(&self, result: &Result<(), CliError>) -> String {
        let mut report = sum_restart_reports("all", &self.steps).totals_json();
        let error = result.as_ref().err();
        report["ok"] = json!(error.is_none());
        report["error"] =
            json!(error.map(|error| json!({ "message": error.to_string(), "exit_code": error.exit_code() })));
        report["plan"] = json!(self.plan);
        report["nodes"] = self.steps.iter().map(NodeRestartReport::to_json).collect();
        report["versions"] = json!(self.versions.versions);
        report["behind"] = json!(self.versions.behind);
        format!("{report:#}\n")
    }

    /// Formats the closing summary. The plan and each step have already been printed as progress.
    pub fn to_text(&self, is_complete: bool) -> String {
        let (in_place, restarted): (Vec<_>, Vec<_>) = self.steps.iter().partition(|step| step.in_place.is_some());
        let sums = if !is_complete || self.steps.is_empty() {
            Vec::new()
        } else if in_place.is_empty() || restarted.is_empty() {
            vec![sum_restart_reports("all", &self.steps)]
        } else {
            vec![sum_restart_reports("in place", in_place), sum_restart_reports("restarted", restarted)]
        };
        let mut text = self.versions.to_string();
        text.extend(sums.iter().map(|sum| format!("{sum}\n")));
        text
    }
}

/// Sums the steps into one report. For `silence_ms`, it takes the maximum.
fn sum_restart_reports<'a>(name: &str, steps: impl IntoIterator<Item = &'a NodeRestartReport>) -> NodeRestartReport {
    let mut total = NodeRestartReport::new(name, ClientMoves::default(), Unrecovered::default(), 0);
    for step in steps {
        total.moves.add(&step.moves);
        total.unrecovered.add(step.unrecovered);
        total.took_ms += step.took_ms;
        if let Some(UpgradeClientImpact { kept, closed, silence_ms, .. }) = &step.in_place {
            let upgraded = total.in_place.get_or_insert_default();
            upgraded.kept += kept;
            upgraded.closed += closed;
            upgraded.silence_ms = upgraded.silence_ms.max(*silence_ms);
        }
    }
    total
}

/// Nearest-rank percentiles. `None` if no client had to wait.
fn reconnect_gap_percentiles(moves: &ClientMoves) -> Option<ReconnectGapPercentiles> {
    let mut sorted = moves.gaps_ms.clone();
    sorted.sort_unstable();
    let percentile = |percent: usize| {
        let rank = (sorted.len() * percent).div_ceil(100).max(1);
        sorted.get(rank - 1).copied()
    };
    Some(ReconnectGapPercentiles { p50: percentile(50)?, p99: percentile(99)?, max: moves.longest_gap_ms? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moves([moved, recovered, lost]: [u64; 3], gaps_ms: &[u64]) -> ClientMoves {
        ClientMoves { moved, recovered, lost, gaps_ms: gaps_ms.to_vec(), longest_gap_ms: gaps_ms.iter().copied().max() }
    }

    fn report(moves: ClientMoves) -> NodeRestartReport {
        NodeRestartReport::new("a", moves, Unrecovered::default(), 1000)
    }

    #[test]
    fn report_names_the_clients_that_have_missed_events() {
        let unrecovered = Unrecovered { replays_refused: 2, moved_without_recovery: 4 };
        let all = sum_restart_reports("all", &[NodeRestartReport { unrecovered, ..report(moves([3, 3, 0], &[])) }]);
        assert_eq!(
            all.to_string(),
            "all: 7 clients moved (4 on workers without recovery, not tracked), 3 reconnected, 0 lost, no gaps, 2 replays refused, \
             took 1.0 s"
        );
        let json = all.totals_json();
        assert_eq!(["moved", "recovered", "replays_refused", "without_recovery"].map(|name| &json[name]), [7, 3, 2, 4]);
    }

    #[test]
    fn report_omits_reconnects_if_no_client_was_tracked() {
        let unrecovered = Unrecovered { replays_refused: 0, moved_without_recovery: 4 };
        let untracked = NodeRestartReport { unrecovered, ..report(ClientMoves::default()) };
        assert_eq!(
            untracked.to_string(),
            "a: 4 clients moved (all on workers without recovery, not tracked), took 1.0 s"
        );
    }

    #[test]
    fn sum_of_upgrades_shows_the_longest_silence() {
        let upgraded = |kept, silence_ms| {
            let impact = UpgradeClientImpact { kept, closed: 1, silence_ms, ..Default::default() };
            report(moves([1, 1, 0], &[9])).with_upgrade(Some(impact))
        };
        let text = sum_restart_reports("all", &[upgraded(7, 300), upgraded(8, 200)]).to_string();
        assert_eq!(text, "all: 15 connections kept, 2 closed, silent for 300 ms, took 2.0 s");
    }

    #[test]
    fn report_counts_clients_that_have_not_reconnected() {
        let text = |counts| report(moves(counts, &[5, 9])).to_string();
        let all_back = "a: 2 clients moved, 2 reconnected, 0 lost, gap p50 5 ms, p99 9 ms, max 9 ms, took 1.0 s";
        assert_eq!(text([2, 2, 0]), all_back);
        assert!(text([5, 2, 0]).starts_with("a: 5 clients moved, 2 reconnected, 3 not back yet, gap"));
        assert!(text([5, 2, 1]).starts_with("a: 5 clients moved, 2 reconnected, 1 lost, 2 not back yet, gap"));
    }

    #[test]
    fn client_that_returns_during_the_next_restart_is_back_in_the_sum() {
        let steps = [[2, 1, 0], [2, 3, 0]].map(|counts| report(moves(counts, &[])));
        assert!(
            sum_restart_reports("all", &steps).to_string().starts_with("all: 4 clients moved, 4 reconnected, 0 lost")
        );
    }

    #[test]
    fn node_that_keeps_its_version_while_others_change_has_stayed_behind() {
        let cluster = |versions: [&str; 3]| -> ClusterStatus {
            let nodes = ["a", "b", "c"]
                .iter()
                .zip(versions)
                .map(|(id, version)| json!({ "id": id, "name": id, "version": version }));
            serde_json::from_value(json!({ "nodes": nodes.collect::<Vec<_>>() })).expect("a response")
        };
        let all = ["a", "b", "c"].map(str::to_owned);
        let text = |before, now, done| NodeVersions::new(&cluster(before), &cluster(now), done).to_string();
        assert_eq!(text(["1"; 3], ["2"; 3], &all), "versions: a 2, b 2, c 2\n");
        assert!(
            text(["1"; 3], ["2", "1", "2"], &all)
                .ends_with("c 2\nb was not upgraded: it still runs 1. Install the new binary there\n")
        );
        assert!(text(["2", "1", "2"], ["2", "1", "2"], &all).contains("\nb was not upgraded"), "it was behind before");
        assert!(!text(["1"; 3], ["2", "1", "1"], &all[..1]).contains("not upgraded"), "the deploy has stopped");
    }

    #[test]
    fn gap_percentiles_use_the_nearest_rank() {
        let percentiles = |gaps_ms: &[u64]| reconnect_gap_percentiles(&moves([0; 3], gaps_ms));
        assert_eq!(percentiles(&[]), None);
        assert_eq!(percentiles(&[7]), Some(ReconnectGapPercentiles { p50: 7, p99: 7, max: 7 }));
        let hundred: Vec<u64> = (1..=100).rev().collect();
        assert_eq!(percentiles(&hundred), Some(ReconnectGapPercentiles { p50: 50, p99: 99, max: 100 }));
    }
}
