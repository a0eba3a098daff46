//! Effect of a rolling restart on the clients, for people and as JSON.

use std::fmt;

use serde::Serialize;

use super::super::{
    admin_client::{UpgradeClientImpact, describe_upgrade_outcome},
    output::pluralize,
    print_stdout,
};

/// Restart of one node, as its clients noticed it.
#[derive(Serialize)]
pub struct NodeRestartReport {
    pub node: String,
    pub moved: u64,
    pub recovered: u64,
    /// Clients of the node that had not reconnected when the command continued.
    pub away: u64,
    /// Duration of the whole step, including the drain.
    pub took_ms: u64,
    #[serde(skip)]
    pub gaps_ms: Vec<u64>,
    #[serde(rename = "gap_ms")]
    gap: Option<ReconnectGapPercentiles>,
    /// Effect on the clients if the node was upgraded in place.
    #[serde(skip_serializing_if = "Option::is_none")]
    in_place: Option<UpgradeClientImpact>,
}

#[derive(Serialize, Clone, Copy, Debug, PartialEq)]
struct ReconnectGapPercentiles {
    p50: u64,
    p99: u64,
    max: u64,
}

impl NodeRestartReport {
    /// A node that was restarted.
    pub fn from_measurements(
        node: &str,
        moved: u64,
        recovered: u64,
        away: u64,
        gaps_ms: Vec<u64>,
        took_ms: u64,
    ) -> Self {
        let gap = reconnect_gap_percentiles(&gaps_ms);
        Self { node: node.to_owned(), moved, recovered, away, took_ms, gaps_ms, gap, in_place: None }
    }

    /// Marks the node as upgraded in place. The clients that moved are then those that could not be kept.
    pub fn in_place(self, upgraded: UpgradeClientImpact) -> Self {
        Self { in_place: Some(upgraded), ..self }
    }
}

impl fmt::Display for NodeRestartReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, moved, recovered, away, took_ms, gap, in_place, .. } = self;
        write!(f, "{node}: ")?;
        if let Some(upgraded) = in_place {
            f.write_str(&describe_upgrade_outcome(upgraded))?;
        } else {
            write!(f, "{} moved, {recovered} recovered, ", pluralize(*moved, "client"))?;
            match away {
                0 => write!(f, "0 lost, ")?,
                _ => write!(f, "{away} not back yet, ")?,
            }
            match gap {
                Some(ReconnectGapPercentiles { p50, p99, max }) => {
                    write!(f, "gap p50 {p50} ms, p99 {p99} ms, max {max} ms")?
                }
                None => write!(f, "no gaps")?,
            }
        }
        write!(f, ", took {:.1} s", *took_ms as f64 / 1000.0)
    }
}

/// Writes the effect of all steps together.
pub fn print_restart_summary(steps: &[NodeRestartReport], json: bool) {
    if json {
        let NodeRestartReport { moved, recovered, away, gap, took_ms, .. } = sum_restart_reports("all", steps);
        let report = serde_json::json!({
            "nodes": steps, "moved": moved, "recovered": recovered, "away": away, "gap_ms": gap, "took_ms": took_ms,
        });
        print_stdout(&format!("{report:#}\n"));
        return;
    }
    let (in_place, restarted): (Vec<_>, Vec<_>) = steps.iter().partition(|step| step.in_place.is_some());
    match (in_place.is_empty(), restarted.is_empty()) {
        (false, false) => print_stdout(&format!(
            "{}\n{}\n",
            sum_restart_reports("in place", in_place),
            sum_restart_reports("restarted", restarted)
        )),
        _ => print_stdout(&format!("{}\n", sum_restart_reports("all", steps))),
    }
}

/// Sums the steps into one. Its silence is the longest of all.
fn sum_restart_reports<'a>(name: &str, steps: impl IntoIterator<Item = &'a NodeRestartReport>) -> NodeRestartReport {
    let mut all = NodeRestartReport::from_measurements(name, 0, 0, 0, Vec::new(), 0);
    for step in steps {
        all.moved += step.moved;
        all.recovered += step.recovered;
        all.away += step.away;
        all.took_ms += step.took_ms;
        all.gaps_ms.extend(&step.gaps_ms);
        if let Some(UpgradeClientImpact { kept, closed, silence_ms, .. }) = &step.in_place {
            let upgraded = all.in_place.get_or_insert_default();
            upgraded.kept += kept;
            upgraded.closed += closed;
            upgraded.silence_ms = upgraded.silence_ms.max(*silence_ms);
        }
    }
    all.gap = reconnect_gap_percentiles(&all.gaps_ms);
    all
}

/// Nearest-rank percentiles. `None` if no client moved.
fn reconnect_gap_percentiles(gaps_ms: &[u64]) -> Option<ReconnectGapPercentiles> {
    let mut sorted = gaps_ms.to_vec();
    sorted.sort_unstable();
    let rank = |percent: usize| sorted.get((sorted.len() * percent).div_ceil(100).max(1) - 1).copied();
    Some(ReconnectGapPercentiles { p50: rank(50)?, p99: rank(99)?, max: *sorted.last()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_report_shows_the_longest_pause_of_all_nodes() {
        let upgraded = |kept, silence_ms| {
            NodeRestartReport::from_measurements("a", 1, 1, 0, vec![9], 1000).in_place(UpgradeClientImpact {
                kept,
                closed: 1,
                silence_ms,
                failed: None,
            })
        };
        let text = sum_restart_reports("all", &[upgraded(7, 300), upgraded(8, 200)]).to_string();
        assert_eq!(text, "all: 15 connections kept, 2 closed, silent for 300 ms, took 2.0 s");
    }

    #[test]
    fn report_counts_clients_that_have_not_reconnected() {
        let text = |away| {
            sum_restart_reports("all", &[NodeRestartReport::from_measurements("a", 2, 2, away, vec![5, 9], 0)])
                .to_string()
        };
        assert_eq!(text(0), "all: 2 clients moved, 2 recovered, 0 lost, gap p50 5 ms, p99 9 ms, max 9 ms, took 0.0 s");
        assert!(text(3).starts_with("all: 2 clients moved, 2 recovered, 3 not back yet, gap"));
    }

    #[test]
    fn gap_percentiles_use_the_nearest_rank() {
        assert_eq!(reconnect_gap_percentiles(&[]), None);
        assert_eq!(reconnect_gap_percentiles(&[7]), Some(ReconnectGapPercentiles { p50: 7, p99: 7, max: 7 }));
        let hundred: Vec<u64> = (1..=100).rev().collect();
        assert_eq!(reconnect_gap_percentiles(&hundred), Some(ReconnectGapPercentiles { p50: 50, p99: 99, max: 100 }));
    }
}
