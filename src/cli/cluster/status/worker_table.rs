//! The workers section of `moim status`: a table of connected workers, and a summary of their last deploy.

use std::collections::BTreeMap;

use super::{
    format_duration,
    worker_stops::{StoppedWorker, last_deploy},
};
use crate::{
    cli::{admin_client::ClusterStatus, format_table, pluralize},
    workers::status::{WorkerStatus, WorkersStatus},
};

const WORKER_TABLE_HEADINGS: [&str; 6] = ["WORKER", "PHASE", "NODES", "CLIENTS", "HANDOVER", "RECOVERY"];

/// Returns an empty string if no node sets `workers.namespaces`.
pub fn render_worker_table(cluster: &ClusterStatus) -> String {
    let reports: Vec<_> = cluster.nodes.iter().flat_map(|node| &node.workers).collect();
    if reports.is_empty() {
        return String::new();
    }
    let mut links_by_worker: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for link in reports.iter().flat_map(|report| &report.connected) {
        links_by_worker.entry((&link.name, link.id)).or_default().push(link);
    }
    let rows: Vec<_> = links_by_worker.values().filter_map(|links| worker_row(links, cluster.nodes.len())).collect();
    let table = if rows.is_empty() {
        "no worker is connected\n".to_owned()
    } else {
        format_table(WORKER_TABLE_HEADINGS, &rows)
    };
    let waiting = match reports.iter().map(|report| report.waiting_clients as u64).sum() {
        0 => String::new(),
        waiting => format!("waiting for a worker: {}\n", pluralize(waiting, "client")),
    };
    format!("\n{table}{waiting}{}", render_last_deploy(&reports))
}

/// Returns an empty string if no worker has stopped.
fn render_last_deploy(reports: &[&WorkersStatus]) -> String {
    let describe = |StoppedWorker { name, age_ms, clients }| {
        format!(
            "{name} stopped {} ago: {}\n{}",
            format_duration(age_ms / 1000),
            clients.summary(),
            clients.reason_lines()
        )
    };
    let stops: String = last_deploy(reports).into_iter().map(describe).collect();
    if stops.is_empty() { stops } else { format!("\nlast worker deploy:\n{stops}") }
}

/// Builds one worker's row from its links, one per node.
fn worker_row(links: &[&WorkerStatus], node_count: usize) -> Option<[String; 6]> {
    let worker = links.first()?;
    Some([
        worker.name.clone(),
        worker.phase.as_str().replace('_', " "),
        format!("{}/{node_count}", links.len()),
        links.iter().map(|link| link.clients).sum::<usize>().to_string(),
        handover_cell(worker),
        if worker.recovery { "yes" } else { "no" }.to_owned(),
    ])
}

/// An empty string means that the option is set without a version.
fn handover_cell(worker: &WorkerStatus) -> String {
    match (worker.handover_version.as_deref(), worker.move_version.as_deref()) {
        (Some(""), _) => "yes".to_owned(),
        (Some(version), _) => format!("version {version}"),
        (None, Some("")) => "move".to_owned(),
        (None, Some(version)) => format!("move, version {version}"),
        (None, None) => "no".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render(connected: &[Value], stops: Option<Value>) -> String {
        let mut workers = json!({ "connected": connected, "waiting_clients": 0, "backlog_bytes": 0, "totals": {} });
        if let Some(stops) = stops {
            workers["stops"] = stops;
        }
        let cluster =
            json!({ "term": 1, "applied": 1, "nodes": [{ "name": "n1", "role": "voter", "workers": workers }] });
        render_worker_table(&serde_json::from_value(cluster).expect("a response"))
    }

    fn link(name: &str, option: &str, version: Option<&str>) -> Value {
        json!({ "id": 1, "name": name, "phase": "ready", "clients": 0, "recovery": false, option: version })
    }

    #[test]
    fn node_of_an_older_version_reports_neither_stops_nor_handover() {
        let links =
            [("a", None), ("b", Some("")), ("c", Some("2"))].map(|(name, version)| link(name, "move_version", version));
        let expected = "
WORKER  PHASE  NODES  CLIENTS  HANDOVER         RECOVERY
a       ready  1/1    0        no               no
b       ready  1/1    0        move             no
c       ready  1/1    0        move, version 2  no
";
        assert_eq!(render(&links, None), expected);
    }

    #[test]
    fn last_deploy_follows_the_table() {
        let links = [link("a", "handover_version", Some("")), link("b", "handover_version", Some("2"))];
        let stops = json!([{ "id": 7, "name": "old", "age_ms": 75_900, "moved": 1, "moving": 2, "reconnected": { "of x": 3 } }]);
        let expected = "
WORKER  PHASE  NODES  CLIENTS  HANDOVER   RECOVERY
a       ready  1/1    0        yes        no
b       ready  1/1    0        version 2  no

last worker deploy:
old stopped 1m 15s ago: 1 client moved, 2 still waiting, 3 reconnected
  3 reconnected because of x
";
        assert_eq!(render(&links, Some(stops)), expected);
    }
}
