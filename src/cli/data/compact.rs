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
}

impl CompactionReport {
    async fn fetch(admin: &mut AdminClient) -> Result<Self, CliError> {
        admin.send_idempotent(Method::GET, "/v1/compact?consistency=linearizable", Default::default()).await
    }

    fn node_names(&self, has_state: impl Fn(&str) -> bool) -> String {
        let names: Vec<_> =
            self.nodes.iter().filter(|node| has_state(&node.state)).map(|node| node.name.as_str()).collect();
        sanitize_for_terminal(names.join(", "))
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
            let running = report.node_names(|state| state == "running");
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
            print_uncompacted("forgotten nodes", names);
        }
        if !report.done {
            return Err(CliError::failed(format!(
                "deleted data may still be on {}. A node compacts automatically as soon as it can; check with \"moim \
                 compact --status\"",
                report.node_names(|state| state != "done")
            )));
        }
        // Only a learner can be away once the compaction is done.
        let stopped = report.node_names(|state| state == "away");
        if !stopped.is_empty() {
            print_uncompacted("stopped learners", &stopped);
        }
        if let Some(warning) = report.warning {
            return Err(CliError::failed(sanitize_for_terminal(warning)));
        }
        let nodes = if forgotten.is_none() && stopped.is_empty() { "all nodes" } else { "all other nodes" };
        print_wrapped(&format!(
            "Data deleted before this compaction has been removed from {nodes}. Earlier backups still contain it.\n"
        ));
        Ok(())
    }
}

fn print_uncompacted(kind: &str, names: &str) {
    print_wrapped(&format!(
        "The {kind} {names} were not compacted. If their disks still exist, erase them, or start the nodes again.\n"
    ));
}
