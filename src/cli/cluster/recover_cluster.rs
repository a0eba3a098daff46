//! `moim node recover`: starts a new cluster from the last surviving node of an old one.

use std::path::PathBuf;

use clap::Args;
use moim_raft::{
    backup::{OldClusterPeer, SurvivingNode},
    cluster::clock::wall_clock,
    internal::check_no_learner_has_leader,
};

use super::status::format_duration;
use crate::cli::{
    CliError,
    data::{
        backup::describe_backup_contents,
        directory_owner,
        restore::{undone_changes_warning, warn_of_unknown_name},
    },
    format_table, print_stdout,
};

#[derive(Args)]
#[command(after_help = "\
For a cluster that has lost its majority permanently: most of its disks are gone.
See \"Recover from a lost majority\" in the manual.

Steps, on the surviving machine:
  moim backup last.backup --stale
  systemctl stop moim
  moim node recover --data /var/lib/moim/node          shows what it would do
  moim node recover --data /var/lib/moim/node --force  cannot be undone
  systemctl start moim")]
pub struct RecoverClusterCommand {
    /// Data directory of the node, which must be stopped
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Confirm that the other voters are permanently lost
    #[arg(long)]
    force: bool,
}

impl RecoverClusterCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let data = self.data.clone();
        let result = self.recover().await;
        // Fix the ownership even after a refusal, because opening the directory writes to it.
        directory_owner::chown_data_directory(&data)?;
        result
    }

    async fn recover(self) -> Result<(), CliError> {
        let node = SurvivingNode::open(&self.data).await?;
        if node.others.is_empty() {
            print_stdout(&format!(
                "{} is the only node of cluster {}, so it needs no recovery. Nothing was changed: start it.\n",
                node.me.name, node.cluster
            ));
            return Ok(());
        }

        let reachable = node.reachable_nodes().await;
        print_stdout(&describe_surviving_node(&node, &reachable));
        node.others.iter().for_each(|other| warn_of_unknown_name(&other.peer.addr));
        let reachable_voters: Vec<&OldClusterPeer> = reachable.iter().filter(|other| other.voter).collect();
        if !reachable_voters.is_empty() {
            return Err(CliError::Unsafe(format!(
                "{} is up and is a voter. If most voters can come back, start them, and nothing is lost. If not, \
                 choose the node with the newest entry, and stop the others permanently first",
                format_node_names(&reachable_voters)
            )));
        }
        check_no_learner_has_leader(&node).await.map_err(|refused| CliError::Unsafe(refused.why().to_owned()))?;
        if !self.force {
            return Err(CliError::Unsafe(
                "nothing was changed. If a majority of the voters can ever come back, start them instead, and nothing \
                 is lost. If their disks are gone, repeat the command with --force"
                    .to_owned(),
            ));
        }

        let others = format_node_names(&node.others.iter().collect::<Vec<_>>());
        let (_, newest_entry_at) = node.last;
        let recovered = node.recover().await?;
        print_stdout(&format!(
            "This node is now the only member of the new cluster {}, with {}.\nStart it as before. Clients get new \
             sessions, in the same rooms.\n",
            recovered.cluster,
            describe_backup_contents(&recovered.counts),
        ));
        print_stdout(&format!(
            "Empty the data directories of {others} before you start them, so that they join this cluster.\n\n{}",
            undone_changes_warning(newest_entry_at)
        ));
        Ok(())
    }
}

fn describe_surviving_node(node: &SurvivingNode, reachable: &[OldClusterPeer]) -> String {
    let (index, at) = node.last;
    #[expect(clippy::disallowed_methods, reason = "the age is only shown")]
    let age = format_duration(wall_clock().saturating_sub(at) / 1000);
    let row = |other: &OldClusterPeer| {
        let role = if other.voter { "voter" } else { "learner" };
        let responds = if reachable.contains(other) { "yes" } else { "no" };
        [other.peer.name.clone(), role.to_owned(), responds.to_owned(), other.peer.addr.clone()]
    };
    let rows: Vec<_> = node.others.iter().map(row).collect();
    format!(
        "{}'s newest entry in cluster {} is number {index}, from {age} ago.\nMessages, bans and other changes that \
         the others acknowledged after that are lost.\n{}",
        node.me.name,
        node.cluster,
        format_table(["OTHER NODE", "ROLE", "UP", "PEER"], &rows)
    )
}

fn format_node_names(nodes: &[&OldClusterPeer]) -> String {
    nodes.iter().map(|other| other.peer.name.as_str()).collect::<Vec<_>>().join(", ")
}
