//! `moim restore`: makes the data folder of a new cluster's first node from a backup.

use std::path::PathBuf;

use clap::Args;
use moim_raft::{backup, cluster::clock::wall_clock};

use super::{
    CliError,
    backup::{describe_backup_contents, stale_backup_warning},
    folder_owner, output, print_stdout,
    status::format_duration,
};

#[derive(Args)]
#[command(after_help = "\
The other nodes are started with empty folders, and join this one.

Example:
  moim restore chat.backup --data /var/lib/moim/a --join 10.0.0.1:3200,10.0.0.2:3200")]
pub struct RestoreCommand {
    /// File that "moim backup" has written
    file: PathBuf,
    /// Folder to make: empty, or not there yet
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Peer addresses of the cluster that the backup replaces; refuse while one of its nodes is up
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    join: Vec<String>,
}

impl RestoreCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let restored =
            backup::restore(&self.file, &self.data, &self.join).await.map_err(|error| match error.into() {
                CliError::Unsafe(why) => CliError::Unsafe(format!("{why}. Nothing was written")),
                failure => failure,
            })?;
        folder_owner::chown_data_folder(&self.data)?;
        let (about, data) = (&restored.about, self.data.display());
        let argument = output::shell_quote(&data.to_string());
        let age = wall_clock().saturating_sub(about.made_at) / 1000;
        print_stdout(&format!(
            "{data} has {} of cluster {}, as they were {} ago.\n\
             It is the first node of the new cluster {}. Start it with\n\n  \
             moim serve --data {argument} …\n\n\
             and the others with empty folders, so that they join it. Clients get new sessions, in the same rooms.\n{}",
            describe_backup_contents(&about.counts),
            about.cluster,
            format_duration(age),
            restored.cluster,
            stale_backup_warning(about),
        ));
        Ok(())
    }
}
