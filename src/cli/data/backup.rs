//! `moim backup`: downloads a backup from any node into a draft (see `file_argument`), verifies it, and only then
//! commits it to the target file or stream.

mod rotation;

use std::{
    fs::File,
    io,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use clap::Args;
use http::Method;
use moim_raft::{
    backup::{Backup, BackupCounts, BackupHeader},
    internal,
};
use serde::de::IgnoredAny;

use self::rotation::BackupDirectory;
use super::file_argument::{Output, STANDARD_STREAM_ARGUMENT, output_name};
use crate::cli::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    http_request::endpoint::Endpoint,
    pluralize, print_error,
    terminal::{output::format_byte_size, progress::Progress},
};

#[derive(Args)]
#[command(after_help = "\
A backup contains the cluster's current rooms, members, messages, reactions, read marks, blocks and bans. The chat \
keeps running.

Examples:
  moim backup chat.backup --admin 127.0.0.1:3101
  moim backup --keep 7 /mnt/backups                   a new file in that directory
  moim restore chat.backup --data /var/lib/moim/node  create a new cluster from it")]
pub struct BackupCommand {
    /// File to write, or - for standard output; an earlier backup of that name is replaced once the new one is
    /// complete. A symbolic link is followed and kept
    file: PathBuf,
    /// Treat FILE as a directory: add a backup to it, then delete all but this cluster's last N backups
    #[arg(long, value_name = "N", conflicts_with = "stale", value_parser = parse_keep_count)]
    keep: Option<NonZeroUsize>,
    /// Back up one node's data even without a quorum; the latest messages may be missing
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl BackupCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let admin = self.admin.open_client().await?;
        let name = output_name(&self.file).display();
        if self.keep.is_none() && self.file != Path::new(STANDARD_STREAM_ARGUMENT) && self.file.is_dir() {
            return Err(CliError::Usage(format!(
                "{name} is a directory; specify a file, or add --keep N to keep the last N backups in it"
            )));
        }

        let directory = self.keep.map(|keep| BackupDirectory::open(&self.file, keep)).transpose()?;
        let mut path = match &directory {
            Some(directory) => directory.provisional_path()?,
            None => self.file.clone(),
        };
        let output = Output::open(&path, refuse_non_backup);
        let mut output = output.map_err(|error| CliError::Usage(format!("cannot write {name}: {error}")))?;

        let mut progress = output.progress();
        let source_node =
            download_backup(&admin, self.stale, output.draft(), &output.draft_name(), &mut progress).await?;
        let header = verify_download(&output, &mut progress)?;
        if let Some(directory) = &directory {
            path = directory.final_path(&header)?;
            output.set_path(&path);
        }
        let name = output_name(&path).display();
        output.commit().map_err(|error| CliError::failed(format!("cannot write {name}: {error}")))?;

        let size = output.draft().metadata().map_or(0, |file| file.len());
        output.print_summary(&format!(
            "{name} contains {}, up to position {} of cluster {}: {}, from {source_node}.\n{}{}",
            describe_backup_contents(&header.counts),
            header.position,
            header.cluster,
            format_byte_size(size),
            omitted_sessions_text(&header.counts),
            stale_backup_warning(&header),
        ));

        if let Some(directory) = &directory {
            directory.delete_oldest(&header.cluster)?;
        }
        if output.is_file() && !header.is_stale() {
            // The addresses that the download tried first have just failed, and may hang.
            report_stored_backup(&mut admin.starting_at(&source_node)).await;
        }
        Ok(())
    }
}

fn parse_keep_count(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "specify the number of backups to keep, at least 1")
}

/// Tells the cluster that it has a new backup. A failure is only a warning, because the backup itself is complete.
async fn report_stored_backup(admin: &mut AdminClient) {
    match admin.send_idempotent::<IgnoredAny>(Method::POST, "/v1/backup/done", Default::default()).await {
        // `Usage` stands for the 404 from an older version, which does not record backups.
        Ok(_) | Err(CliError::Usage(_)) => {}
        Err(why) => print_error(&format!("the backup is complete, but the cluster has not recorded it: {why}")),
    }
}

fn refuse_non_backup(file: &Path) -> io::Result<()> {
    Backup::open(file).map(drop).map_err(|_| io::Error::other("it exists and is not a backup, so choose another file"))
}

/// Downloads a backup into `out` and returns the node that sent it. `name` identifies `out` in error messages.
pub async fn download_backup(
    admin: &AdminClient,
    stale: bool,
    out: &File,
    name: &str,
    progress: &mut Progress,
) -> Result<Endpoint, CliError> {
    // Send the parameter only if needed, because older versions reject it.
    let path = if stale { "/v1/backup?stale=true" } else { "/v1/backup" };
    admin.download(path, out, name, progress).await
}

/// Verifies the download by reading all of it, as a restore would.
fn verify_download(output: &Output, progress: &mut Progress) -> Result<BackupHeader, CliError> {
    let name = output.draft_name();
    let draft = output.read_draft().map_err(|error| CliError::failed(format!("cannot read {name}: {error}")))?;
    let checked = Backup::from_file(draft, Path::new(&name))
        .and_then(|backup| verify_with_progress(&backup, progress, Backup::check).map(|()| backup.about));
    checked.map_err(|error| {
        CliError::failed(format!("the download is not a complete backup, take it again: {}", error.why()))
    })
}

/// Runs `verify`, which reads the backup once from start to end.
pub fn verify_with_progress<T>(backup: &Backup, progress: &mut Progress, verify: impl FnOnce(&Backup) -> T) -> T {
    let size = internal::backup_size_bytes(backup);
    progress.show_percent_during("verifying", || internal::backup_read_offset(backup), size, || verify(backup))
}

pub fn describe_backup_contents(counts: &BackupCounts) -> String {
    let BackupCounts { rooms, members, messages, bans, .. } = *counts;
    let parts = [(rooms, "room"), (members, "membership"), (messages, "message"), (bans, "ban")];
    parts.map(|(number, noun)| pluralize(number, noun)).join(", ")
}

pub fn stale_backup_warning(header: &BackupHeader) -> &'static str {
    if header.is_stale() {
        "It was taken without a quorum: messages that only the other nodes have are missing.\n"
    } else {
        ""
    }
}

fn omitted_sessions_text(counts: &BackupCounts) -> String {
    match counts.sessions {
        0 => String::new(),
        1 => "1 session is not included: after a restore its client gets a new one.\n".to_owned(),
        sessions => format!("{sessions} sessions are not included: after a restore their clients get new ones.\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_sizes_are_formatted() {
        let counts = BackupCounts { rooms: 1, members: 2, messages: 0, bans: 1, sessions: 1 };
        assert_eq!(describe_backup_contents(&counts), "1 room, 2 memberships, 0 messages, 1 ban");
        assert!(omitted_sessions_text(&counts).starts_with("1 session is"));
        assert_eq!(format_byte_size(1), "1 KiB");
        assert_eq!(format_byte_size(3 << 20), "3.0 MiB");
        assert_eq!(format_byte_size(5 << 29), "2.5 GiB");
    }
}
