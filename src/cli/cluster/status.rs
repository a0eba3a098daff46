//! `moim status`: shows the nodes of a cluster as one of them sees them, or checks the cluster's health for a script.

mod level_holders;
pub mod worker_stops;
mod worker_table;

use std::{
    cmp::Reverse,
    io::{IsTerminal, stdout},
    path::PathBuf,
    time::Duration,
};

use clap::Args;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    admin::ForgottenNode,
    cli::{
        CliError,
        admin_client::{
            AdminClient, AdminConnectionArgs, ClusterPoller, ClusterStatus, NodeStatus, no_quorum_reason,
            node_readiness,
        },
        deploy::deploy_check::{check_all_nodes, read_saved_status},
        format_table, print_stdout,
        terminal::{
            output::{format_byte_size, pluralize, print_or_exit_if_closed, terminal_line_width, wrap_lines},
            stop_signal::catch_stop_signal,
            terminal_screen::{AlternateScreen, TerminalColour, colour_lines},
        },
    },
    limits::outcomes::{NodeOutcomes, Outcomes},
    observe::data_growth::DataGrowth,
};

const STATUS_WATCH_INTERVAL: Duration = Duration::from_secs(1);
const PROXY_HINT_WEBSOCKETS_MIN: usize = 10;
const PROXY_HINT_PERCENT_MIN: usize = 20;

#[derive(Args)]
#[command(after_help = "\
Examples:
  moim status --watch                 the local node, or \"moim dev\"
  moim status --admin a:3100,b:3100 --json | jq '.nodes[].lag'
  moim status --check && deploy       exit code 1 without a quorum
  moim status --check-all && restart  exit code 1 unless all nodes are healthy
  moim status --json > before.json    and after each step of a rollout:
  moim status --check-all --since before.json")]
pub struct StatusCommand {
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
    /// Refresh every second until Ctrl-C
    #[arg(long, conflicts_with = "json")]
    watch: bool,
    /// Succeed silently if there is a quorum
    #[arg(long, conflicts_with_all = ["json", "watch"])]
    check: bool,
    /// Succeed if every node is ready, caught up and serving its clients; a stopped learner only causes a warning
    #[arg(long, conflicts_with_all = ["json", "watch"])]
    check_all: bool,
    /// With --check-all: report only problems that are new since this saved --json output
    #[arg(long, value_name = "FILE", requires = "check_all")]
    since: Option<PathBuf>,
    /// With --check-all: pass even if clients are refused or do not reconnect
    #[arg(long, requires = "check_all")]
    allow_refusals: bool,
}

impl StatusCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let is_for_script = self.json || self.check || self.check_all;
        let admin =
            if is_for_script { self.admin.open_client().await? } else { self.admin.open_client_for_display().await? };
        if self.watch {
            return watch_cluster_status(admin).await;
        }
        if self.check_all {
            let before = self.since.as_deref().map(read_saved_status).transpose()?;
            return check_all_nodes(ClusterPoller::open(admin).await?, before, self.allow_refusals).await;
        }

        let (response, _) = admin.status_and_responder::<Value>().await?;
        if self.json {
            print_stdout(&format!("{response:#}\n"));
        }
        let forgotten: Vec<ForgottenNode> = Vec::deserialize(&response["forgotten"]).unwrap_or_default();
        let cluster: ClusterStatus = serde_json::from_value(response).map_err(CliError::failed)?;
        let no_quorum = no_quorum_reason(&cluster);
        if self.check {
            return match no_quorum {
                Some(why) => Err(CliError::failed(why.trim_end())),
                None => Ok(()),
            };
        }

        if !self.json {
            print_cluster_status(&cluster);
            if let Some(names) = ForgottenNode::names(&forgotten) {
                print_stdout(&format!("forgotten learners, which may return: {names}\n"));
            }
        }
        // The output already shows that there is no quorum, so only the exit code is left to set.
        if no_quorum.is_some() { Err(CliError::Reported(1)) } else { Ok(()) }
    }
}

fn print_cluster_status(cluster: &ClusterStatus) {
    if stdout().is_terminal() {
        let table = wrap_lines(&render_status_table(cluster), terminal_line_width());
        print_stdout(&colour_lines(&table, |line| status_line_colour(cluster, line)));
    } else {
        print_stdout(&render_status_table(cluster));
    }
}

/// Polls the cluster's status and redraws it in the terminal. Fails over to the other nodes when one is down.
async fn watch_cluster_status(admin: AdminClient) -> Result<(), CliError> {
    let mut admin = admin.with_discovered_nodes(&admin.cluster_status().await?);
    let screen = AlternateScreen::open();
    let polling = async {
        loop {
            let status = admin.cluster_status().await;
            let text = match &status {
                Ok(cluster) => render_status_table(cluster),
                Err(failure) => format!("{failure}\n"),
            };
            match &screen {
                Some(screen) => screen.show(&text, |line| status_line_colour(status.as_ref().ok()?, line)),
                None => print_or_exit_if_closed(&format!("{text}\n")),
            }
            if let Ok(cluster) = status {
                admin = admin.with_discovered_nodes(&cluster);
            }
            sleep(STATUS_WATCH_INTERVAL).await;
        }
    };
    tokio::select! {
        () = polling => Ok(()),
        () = catch_stop_signal()? => Ok(()),
    }
}

/// Returns the colour for a line of [`render_status_table`]. Only nodes that accept no clients are coloured.
fn status_line_colour(cluster: &ClusterStatus, line: usize) -> Option<TerminalColour> {
    // Line 0 contains the headings.
    let node = cluster.nodes.get(line.checked_sub(1)?)?;
    match (node.ready, node.draining) {
        (_, Some(true)) => Some(TerminalColour::Yellow),
        (Some(true), _) => None,
        _ => Some(TerminalColour::Red),
    }
}

/// The table fits 80 columns with names of up to 6 characters, even if the version includes a commit.
const STATUS_TABLE_HEADINGS: [&str; 9] =
    ["NAME", "ROLE", "LEADER", "READY", "LAG", "SOCKETS", "RELAYED", "VERSION", "UPTIME"];

fn render_status_table(cluster: &ClusterStatus) -> String {
    let rows: Vec<_> = cluster.nodes.iter().map(node_status_row).collect();
    let mut text = format_table(STATUS_TABLE_HEADINGS, &rows);

    // Reasons are whole sentences, so they go below the table.
    for node in &cluster.nodes {
        if let Err(why) = node_readiness(node) {
            text += &format!("{} is not ready: {why}\n", node.name);
        }
        if let Some(note) = &node.note {
            text += &format!("{} is not a voter: {note}\n", node.name);
        }
        for warning in node.warnings.iter().flatten() {
            text += &format!("{}: {warning}\n", node.name);
        }
    }
    text.extend(cluster.nodes.iter().filter_map(describe_recent_outcomes));
    text.extend(proxy_hint(&cluster.nodes));
    // If there are no voters yet, the reasons above are more informative.
    if let Some(why) = no_quorum_reason(cluster)
        && cluster.nodes.iter().any(|node| node.role == "voter")
    {
        text += why;
    }

    if let Some(diverged) = &cluster.diverged {
        let hashes: Vec<String> = diverged.hashes.iter().map(|(name, hash)| format!("{name} {hash}")).collect();
        let wrong = if diverged.wrong.is_empty() { "unknown".to_owned() } else { diverged.wrong.join(", ") };
        text += &format!("ALARM: the nodes have different states at index {}, wrong: {wrong}\n", diverged.index);
        text += &format!("  {}\n", hashes.join("\n  "));
    }
    if let Some(warning) = cluster.chat.as_ref().and_then(|chat| chat.pending_fall_warning()) {
        text += &format!("warning: {warning}\n");
    }
    text.extend(level_holders::describe_level_holders(cluster));
    text.extend(describe_data_growth(&cluster.nodes));
    if let Some(backup) = &cluster.last_backup {
        text += &format!("last backup {} ago\n", format_duration(backup.ago / 1000));
    }
    text += &format!("term {}, applied {}\n", cluster.term, cluster.applied);
    text + &worker_table::render_worker_table(cluster)
}

/// All nodes have the same data, so this shows the one whose disk fills first, or else the fastest growth.
fn describe_data_growth(nodes: &[NodeStatus]) -> Option<String> {
    let reports = nodes.iter().filter_map(|node| node.vitals.as_ref()?.data);
    let DataGrowth { bytes, daily_bytes, days_left } =
        reports.min_by_key(|data| (data.days_left.unwrap_or(u64::MAX), Reverse((data.daily_bytes, data.bytes))))?;
    let size = format_byte_size(bytes);
    let sign = if daily_bytes < 0 { '-' } else { '+' };
    let growth = format_byte_size(daily_bytes.unsigned_abs());
    Some(match days_left {
        Some(days) => format!("data {size}, {sign}{growth} a day, disk space for {}\n", pluralize(days, "more day")),
        None => format!("data {size}, {sign}{growth} in the last day\n"),
    })
}

fn proxy_hint(nodes: &[NodeStatus]) -> Option<String> {
    let proxied: usize = nodes.iter().filter_map(|node| node.relayed).sum();
    let sockets: usize = nodes.iter().filter_map(|node| node.sockets).sum();
    let are_many_proxied = proxied >= PROXY_HINT_WEBSOCKETS_MIN && proxied * 100 >= sockets * PROXY_HINT_PERCENT_MIN;
    are_many_proxied.then(|| {
        format!(
            "hint: {proxied} clients are proxied (RELAYED), so each depends on two nodes. To avoid that, see \"Route by \
             the sid\" in the manual's load balancer guide\n"
        )
    })
}

fn describe_recent_outcomes(node: &NodeStatus) -> Option<String> {
    let describe = |outcomes: &Outcomes, noun: &str, verb: &str| {
        let causes: Vec<_> = outcomes.refused.iter().map(|(cause, count)| format!("{cause} {count}")).collect();
        let refused =
            (!causes.is_empty()).then(|| format!(", {} refused ({})", outcomes.refused_count(), causes.join(", ")));
        format!("{} {verb}{}", pluralize(outcomes.accepted, noun), refused.unwrap_or_default())
    };
    let recent = &node.service.as_ref()?.recent;
    if *recent == NodeOutcomes::default() {
        return None;
    }
    let clients = describe(&recent.clients, "client", "admitted");
    let events = describe(&recent.events, "event", "accepted");
    Some(format!("last minute on {}: {clients}; {events}\n", node.name))
}

fn node_status_row(node: &NodeStatus) -> [String; 9] {
    let unknown = || "-".to_string();
    let number = |value: Option<u64>| value.map_or_else(unknown, |value| value.to_string());
    let ready = match (node.ready, node.draining) {
        (_, Some(true)) => "draining",
        (Some(true), _) => "yes",
        (Some(false), _) => "no",
        (None, _) => "?",
    };
    [
        node.name.clone(),
        node.role.to_string(),
        if node.leader { "*" } else { "" }.into(),
        ready.into(),
        number(node.lag),
        number(node.sockets.map(|count| count as u64)),
        number(node.relayed.map(|count| count as u64)),
        node.version.clone().unwrap_or_else(unknown),
        node.uptime.map_or_else(unknown, format_duration),
    ]
}

/// Formats a number of seconds in at most two units, such as `3d 4h` or `12m 5s`.
pub fn format_duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h {}m", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diverged_states_are_shown_as_an_alarm() {
        let cluster = serde_json::json!({
            "term": 3, "applied": 90, "nodes": [],
            "diverged": { "index": 88, "wrong": ["n3"], "hashes": { "n1": "0a", "n3": "0b" } },
        });
        let text = render_status_table(&serde_json::from_value(cluster).expect("a response"));
        assert!(
            text.contains("ALARM: the nodes have different states at index 88, wrong: n3\n  n1 0a\n  n3 0b\n"),
            "{text}"
        );
    }

    #[test]
    fn hint_appears_only_if_many_clients_are_proxied() {
        let two_node_hint = |sockets: usize, relayed: usize| {
            let node = serde_json::json!({ "name": "n", "role": "voter", "sockets": sockets, "relayed": relayed });
            let cluster = serde_json::json!({ "term": 3, "applied": 90, "nodes": [node, node] });
            let text = render_status_table(&serde_json::from_value(cluster).expect("a response"));
            text.lines().find(|line| line.starts_with("hint: ")).map(str::to_owned)
        };
        assert!(two_node_hint(100, 60).is_some_and(|hint| hint.starts_with("hint: 120 clients are proxied")));
        assert_eq!(two_node_hint(4, 4), None, "too few clients are proxied");
        assert_eq!(two_node_hint(1000, 60), None, "too small a percentage is proxied");
        assert_eq!(two_node_hint(0, 0), None);
    }

    fn leader_with_unready_and_unresponsive_nodes() -> ClusterStatus {
        serde_json::from_value(serde_json::json!({
            "term": 3, "applied": 90,
            "nodes": [
                { "name": "node1", "role": "voter", "leader": true, "ready": true, "applied": 90, "lag": 0, "sockets": 12, "relayed": 3,
                  "version": "0.1.0", "uptime": 75, "draining": false,
                  "service": { "clients": { "accepted": 1, "refused": { "expired": 1, "issuer": 3 } } } },
                { "name": "node2", "role": "voter", "ready": false, "why": ["no leader", "behind"], "uptime": 90061 },
                { "name": "n3", "role": "learner", "ready": null, "sockets": null, "note": "it is catching up" },
            ],
        }))
        .expect("a response")
    }

    #[test]
    fn table_explains_unresponsive_and_unready_nodes() {
        let text = render_status_table(&leader_with_unready_and_unresponsive_nodes());
        let expected = "\
NAME   ROLE     LEADER  READY  LAG  SOCKETS  RELAYED  VERSION  UPTIME
node1  voter    *       yes    0    12       3        0.1.0    1m 15s
node2  voter            no     -    -        -        -        1d 1h
n3     learner          ?      -    -        -        -        -
node2 is not ready: no leader; behind
n3 is not ready: no answer
n3 is not a voter: it is catching up
last minute on node1: 1 client admitted, 4 refused (expired 1, issuer 3); 0 events accepted
term 3, applied 90
";
        assert_eq!(text, expected);
    }

    #[test]
    fn table_explains_why_there_is_no_quorum() {
        let mut leaderless = leader_with_unready_and_unresponsive_nodes();
        leaderless.nodes.retain(|node| !node.leader);
        let text = render_status_table(&leaderless);
        assert!(text.contains("\nthere is no leader with a quorum now: "), "{text}");

        // Now node2 is the responding node, and its only peer does not respond.
        let cut_off = ClusterStatus { node: "node2".to_owned(), ..leaderless };
        let text = render_status_table(&cut_off);
        assert!(text.contains("\nthis node cannot reach any of the others: "), "{text}");
    }
}
