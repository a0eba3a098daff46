//! `moim backup`: downloads a backup through any node, verifies it, and only then gives the file its final name.

use std::{
    fs::{self, File, OpenOptions},
    io::{IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use moim_raft::backup::{self, BackupCounts, BackupHeader};

use super::{
    CliError,
    admin_client::{AdminClient, AdminConnectionArgs},
    pluralize, print_stdout,
};
use crate::http_request::DownloadTimeouts;

/// Timeouts of the download. The first one is long, because a node writes a snapshot before it responds.
const BACKUP_DOWNLOAD_TIMEOUTS: DownloadTimeouts =
    DownloadTimeouts { head: Duration::from_secs(600), chunk: Duration::from_secs(60) };
/// Interval between two updates of the progress line.
const PROGRESS_REDRAW_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Args)]
#[command(after_help = "\
It holds rooms, members, messages, reactions, read marks, blocks and bans as of now, from the whole cluster. The chat keeps running.

Examples:
  moim backup chat.backup --admin 127.0.0.1:3101
  moim restore chat.backup --data /var/lib/moim/a     a new cluster begins with it")]
pub struct BackupCommand {
    /// File to write; an earlier backup of that name is replaced once the new one is complete
    file: PathBuf,
    /// Take what the node has, although it has no quorum: the newest messages may be missing
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl BackupCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let (admin, file) = (self.admin.open_client()?, self.file);
        refuse_non_backup_overwrite(&file)?;
        let unfinished = PartialBackupFile::create(&file)?;
        let from = download_backup(&admin, self.stale, &unfinished).await?;
        let about = unfinished.verify()?;
        unfinished.rename_to_final(&file)?;
        let size = fs::metadata(&file).map_or(0, |file| file.len());
        print_stdout(&format!(
            "{} has {}, up to position {} of cluster {}: {}, from {from}.\n{}{}",
            file.display(),
            describe_backup_contents(&about.counts),
            about.position,
            about.cluster,
            format_byte_size(size),
            omitted_sessions_text(&about.counts),
            stale_backup_warning(&about),
        ));
        Ok(())
    }
}

/// Refuses to replace a file that is no backup.
fn refuse_non_backup_overwrite(file: &Path) -> Result<(), CliError> {
    match file.exists() && backup::Backup::open(file).is_err() {
        true => Err(CliError::Usage(format!("{} exists and is no backup: name another file", file.display()))),
        false => Ok(()),
    }
}

async fn download_backup(admin: &AdminClient, stale: bool, to: &PartialBackupFile) -> Result<String, CliError> {
    let (mut progress, mut out) = (DownloadProgressLine::begin(), &to.file);
    // Versions that do not know the parameter refuse it.
    let path = if stale { "/v1/backup?stale=true" } else { "/v1/backup" };
    let from = admin.download(path, BACKUP_DOWNLOAD_TIMEOUTS, |chunk| {
        progress.add_bytes(chunk.len());
        out.write_all(chunk).map_err(|error| format!("cannot write {}: {error}", to.path.display()))
    });
    let from = from.await.map(str::to_owned);
    progress.clear();
    from
}

/// A file under a temporary name, which only this user can read. It is deleted on drop unless it was persisted.
struct PartialBackupFile {
    path: PathBuf,
    file: File,
}

impl PartialBackupFile {
    fn create(named: &Path) -> Result<Self, CliError> {
        let mut path = named.as_os_str().to_owned();
        path.push(".unfinished");
        let path = PathBuf::from(path);
        let file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&path);
        let file = file.map_err(|error| CliError::Usage(format!("cannot write {}: {error}", path.display())))?;
        Ok(Self { path, file })
    }

    /// Reads the whole file as a restore would.
    fn verify(&self) -> Result<BackupHeader, CliError> {
        self.file
            .sync_all()
            .map_err(|error| CliError::failed(format!("cannot write {}: {error}", self.path.display())))?;
        let checked = backup::Backup::open(&self.path).and_then(|backup| backup.check().map(|()| backup.about));
        checked.map_err(|error| {
            CliError::failed(format!("the download is not a complete backup, take it again: {}", error.why()))
        })
    }

    fn rename_to_final(&self, named: &Path) -> Result<(), CliError> {
        let folder = named.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let renamed = fs::rename(&self.path, named).and_then(|()| File::open(folder)?.sync_all());
        renamed.map_err(|error| CliError::failed(format!("cannot write {}: {error}", named.display())))
    }
}

impl Drop for PartialBackupFile {
    fn drop(&mut self) {
        // Renamed by now, if everything went well.
        _ = fs::remove_file(&self.path);
    }
}

/// A line on standard error with the number of bytes received so far, if that is a terminal.
struct DownloadProgressLine {
    is_visible: bool,
    bytes: u64,
    last_update: Instant,
}

impl DownloadProgressLine {
    fn begin() -> Self {
        let progress = Self { is_visible: std::io::stderr().is_terminal(), bytes: 0, last_update: Instant::now() };
        progress.show("the node writes a snapshot …");
        progress
    }

    fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.last_update.elapsed() >= PROGRESS_REDRAW_INTERVAL {
            self.last_update = Instant::now();
            self.show(&self::format_byte_size(self.bytes));
        }
    }

    fn clear(&self) {
        self.show("");
    }

    fn show(&self, what: &str) {
        if self.is_visible {
            _ = write!(std::io::stderr(), "\r\x1b[K{what}");
        }
    }
}

/// Describes the contents of a backup.
pub fn describe_backup_contents(counts: &BackupCounts) -> String {
    let BackupCounts { rooms, members, messages, bans, .. } = *counts;
    let all = [(rooms, "room"), (members, "membership"), (messages, "message"), (bans, "ban")];
    all.map(|(number, noun)| pluralize(number, noun)).join(", ")
}

/// Warning for a backup that lacks the newest data; empty for any other.
pub fn stale_backup_warning(about: &BackupHeader) -> &'static str {
    match about.is_stale() {
        true => "It was taken without a quorum: messages that only the other nodes have are missing.\n",
        false => "",
    }
}

fn omitted_sessions_text(counts: &BackupCounts) -> String {
    match counts.sessions {
        0 => String::new(),
        1 => "1 session is not in it: after a restore its client gets a new one.\n".to_owned(),
        sessions => format!("{sessions} sessions are not in it: after a restore their clients get new ones.\n"),
    }
}

fn format_byte_size(bytes: u64) -> String {
    match bytes {
        0..1_048_576 => format!("{} KiB", bytes.div_ceil(1024)),
        _ => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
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
        assert_eq!((format_byte_size(1), format_byte_size(3 << 20)), ("1 KiB".to_owned(), "3.0 MiB".to_owned()));
    }
}
