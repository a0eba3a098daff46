//! `moim restore`: creates the data directory for a new cluster's first node from a backup.

use std::{
    io,
    path::{Path, PathBuf},
};

use clap::Args;
use moim_raft::{
    backup::{Backup, RestoredBackup},
    cluster::clock::wall_clock,
    command::Stamp,
    resolver,
};

use super::{
    backup::{describe_backup_contents, stale_backup_warning},
    directory_owner,
    file_argument::{input_name, open_input, refuse_compressed, temporary_file},
};
use crate::cli::{
    CliError, chat::listing::format_utc, cluster::status::format_duration, print_error, print_stdout, terminal::output,
};

#[derive(Args)]
#[command(after_help = "\
Start the other nodes with empty data directories, and they join this one. Bans, removals and deletions since the \
backup are undone, so repeat them before clients return.

Examples:
  gzip -dc chat.backup.gz | moim restore - --data /var/lib/moim/node
  moim restore chat.backup --data /var/lib/moim/node --join a:3200,b:3200")]
pub struct RestoreCommand {
    /// File written by "moim backup", or - for standard input
    file: PathBuf,
    /// Data directory to restore into; must be empty or not exist yet
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Peer addresses of the cluster being replaced; the restore is refused while any of its nodes is up
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    join: Vec<String>,
}

impl RestoreCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let restored = self.restore().await.map_err(|error| match error {
            CliError::Unsafe(why) => CliError::Unsafe(format!("{why}. Nothing was written")),
            failure => failure,
        })?;
        self.join.iter().for_each(|address| warn_of_unknown_name(address));
        directory_owner::chown_data_directory(&self.data)?;

        let about = &restored.about;
        let data = self.data.display();
        let quoted_data = output::shell_quote(&data.to_string());
        let last_change_at = about.clock.min(about.made_at);
        // A node without a quorum may have missed everything since its last change.
        let state_at = if about.is_stale() { last_change_at } else { about.made_at };
        #[expect(clippy::disallowed_methods, reason = "the age is only shown")]
        let age = wall_clock().saturating_sub(state_at) / 1000;
        print_stdout(&format!(
            "{data} contains {} from cluster {}, as they were {} ago, at {}.\nIt is the first node of the new \
             cluster {}. Start it with\n\n  moim serve --data {quoted_data} …\n\nand the others with empty directories, \
             so that they join it. Clients get new sessions, in the same rooms.\n{}\n{}",
            describe_backup_contents(&about.counts),
            about.cluster,
            format_duration(age),
            format_utc(state_at as i64),
            restored.cluster,
            stale_backup_warning(about),
            undone_changes_warning(last_change_at),
        ));
        Ok(())
    }

    async fn restore(&self) -> Result<RestoredBackup, CliError> {
        Ok(open_backup(&self.file)?.restore(&self.data, &self.join).await?)
    }
}

/// Describes what a cluster loses by reverting to its state at `since`, and how to make up for it.
pub fn undone_changes_warning(since: Stamp) -> String {
    format!(
        "Every later change is undone: later bans and blocks are lifted, removed members are back in their rooms, and \
         deleted messages, rooms and users return.\nKeep clients away until you have repeated these actions. The \
         audit log of each old node lists them, except users' own blocks and deletions:\n\n  \
         journalctl --unit moim --since '{}' | grep moim::audit\n",
        format_utc(since as i64)
    )
}

pub fn open_backup(file: &Path) -> Result<Backup, CliError> {
    let name = input_name(file);
    let unreadable = |error: io::Error| CliError::Unsafe(format!("cannot read {}: {error}", name.display()));
    let mut input = open_input(file).map_err(unreadable)?;
    refuse_compressed(&mut input).map_err(unreadable)?;
    let backup = if input.get_ref().metadata().map_err(unreadable)?.is_file() {
        Backup::from_file(input, name)?
    } else {
        Backup::from_stream(input, name, temporary_file().map_err(CliError::failed)?)?
    };
    Ok(backup)
}

/// Warns if an old node's host name does not resolve. The node then counts as down, but the name may just be mistyped.
pub fn warn_of_unknown_name(address: &str) {
    if resolver::host_and_port(address).is_ok_and(|(host, _)| host.is_unknown_name()) {
        print_error(&format!(
            "warning: the host name in {address} does not exist. Make sure that no node is running under another name"
        ));
    }
}
