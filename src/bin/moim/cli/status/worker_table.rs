//! The table of workers below the table of nodes.

use std::collections::BTreeMap;

use moim::workers::status::WorkerStatus;

use crate::cli::{admin_client::ClusterStatus, format_table, pluralize};

const WORKER_TABLE_HEADINGS: [&str; 6] = ["WORKER", "PHASE", "NODES", "CLIENTS", "MOVE", "RECOVERY"];

/// Empty if no node has `workers.namespaces`.
pub fn render_worker_table(cluster: &ClusterStatus) -> String {
    let reports: Vec<_> = cluster.nodes.iter().flat_map(|node| &node.workers).collect();
    if reports.is_empty() {
        return String::new();
    }
    let mut links: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for link in reports.iter().flat_map(|report| &report.connected) {
        links.entry((&link.name, link.id)).or_default().push(link);
    }
    let rows: Vec<_> = links.values().filter_map(|links| worker_row(links, cluster.nodes.len())).collect();
    let table = match rows.is_empty() {
        true => "no worker is connected\n".to_owned(),
        false => format_table(WORKER_TABLE_HEADINGS, &rows),
    };
    match reports.iter().map(|report| report.waiting_clients as u64).sum() {
        0 => format!("\n{table}"),
        waiting => format!("\n{table}waiting for a worker: {}\n", pluralize(waiting, "client")),
    }
}

/// The row of one worker, from its link to each node.
fn worker_row(links: &[&WorkerStatus], node_count: usize) -> Option<[String; 6]> {
    let worker = links.first()?;
    let moves = match worker.move_version.as_deref() {
        None => "no".to_owned(),
        Some("") => "yes".to_owned(),
        Some(version) => format!("version {version}"),
    };
    Some([
        worker.name.clone(),
        worker.phase.as_str().replace('_', " "),
        format!("{}/{node_count}", links.len()),
        links.iter().map(|link| link.clients).sum::<usize>().to_string(),
        moves,
        if worker.recovery { "yes" } else { "no" }.to_owned(),
    ])
}
