//! `moim compact`: makes all nodes remove deleted data from their files, and waits until they finish.

use std::time::Duration;

use clap::Args;
use http::Method;
use serde::Deserialize;
use tokio::time::sleep;

use crate::admin::ForgottenNode;
use crate::cli::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    format_table, print_progress, print_stdout, print_wrapped,
    terminal::output::sanitize_for_terminal,
};

const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
#[command(after_help = "Example:\n  moim compact --admin 127.0.0.1:3101")]
pub struct CompactCommand {
    /// Wait for the last compaction instead of starting a new one
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

#[derive(Deserialize)]
struct CompactionReport {
    position: u64,
    done: bool,
    warning: Option<String>,
    nodes: Vec<NodeCompaction>,
    /// Learners that were dropped after a long silence.
    #[serde(default)]
    forgotten: Vec<ForgottenNode>,
}

#[derive(Deserialize)]
struct NodeCompaction {
    name: String,
    state: String,
    why: Option<String>,
    percent: Option<u64>,
}

impl CompactionReport {
    async fn fetch(admin: &mut AdminClient) -> Result<Self, CliError> {
        admin.send_idempotent(Method::GET, "/v1/compact?consistency=linearizable", Default::default()).await
    }

    /// The nodes that are still compacting, as in "a (40%), b (10%)". Rounding keeps the output short.
    fn running_nodes(&self) -> String {
        let describe = |NodeCompaction { name, percent, .. }: &NodeCompaction| match percent {
            Some(percent) => format!("{name} ({}%)", percent / 10 * 10),
            None => name.clone(),
        };
        let running: Vec<_> = self.nodes.iter().filter(|node| node.state == "running").map(describe).collect();
        sanitize_for_terminal(running.join(", "))
    }

    fn unfinished_nodes(&self) -> String {
        let unfinished = self.nodes.iter().filter(|node| node.state != "done");
        sanitize_for_terminal(unfinished.map(|node| node.name.as_str()).collect::<Vec<_>>().join(", "))
    }
}

impl CompactCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let mut admin = self.admin.open_client_for_change().await?;
        let mut report = if self.status {
            CompactionReport::fetch(&mut admin).await?
        } else {
            admin.send_change_request(Method::POST, "/v1/compact", None).await?
        };
        let was_never_compacted = report.position == 0;
        if was_never_compacted {
            return Err(CliError::failed("this cluster has never been compacted; run \"moim compact\""));
        }

        let mut shown = String::new();
        loop {
            let running = report.running_nodes();
            if running.is_empty() {
                break;
            }
            if running != shown {
                print_progress(&format!("waiting for {running}; Ctrl-C does not stop the compaction"));
                shown = running;
            }
            sleep(COMPACTION_POLL_INTERVAL).await;
            report = CompactionReport::fetch(&mut admin).await?;
        }

        let row = |node: &NodeCompaction| {
            let state = node.why.as_ref().map_or(node.state.clone(), |why| format!("{}: {why}", node.state));
            [node.name.clone(), state].map(sanitize_for_terminal)
        };
        print_stdout(&format_table(["NODE", "COMPACTION"], &report.nodes.iter().map(row).collect::<Vec<_>>()));
        let forgotten = ForgottenNode::names(&report.forgotten).map(sanitize_for_terminal);
        if let Some(names) = &forgotten {
            print_wrapped(&format!(
                "The forgotten nodes {names} were not compacted. If their disks still exist, erase them, or start the \
                 nodes again.\n"
            ));
        }
        if !report.done {
            return Err(CliError::failed(format!(
                "deleted data may still be on {}. A node compacts automatically as soon as it can; check with \"moim \
                 compact --status\". If a node is gone for good, erase its disk and run \"moim node remove\"",
                report.unfinished_nodes()
            )));
        }
        if let Some(warning) = report.warning {
            return Err(CliError::failed(sanitize_for_terminal(warning)));
        }
        let nodes = if forgotten.is_none() { "all nodes" } else { "all other nodes" };
        print_wrapped(&format!(
            "Data deleted before this compaction has been removed from {nodes}. Earlier backups, and the disks of former \
             nodes, may still contain it.\n"
        ));
        Ok(())
    }
}
