//! `moim export`: writes the chat, or a part of it, as JSON Lines.
//!
//! ```text
//! GET /v1/backup ─▶ temporary file ─▶ verified ─▶ records ─▶ lines
//! ```
//!
//! The conversion runs in this command rather than on a node, so an export costs the cluster no more than a backup. It
//! also works against older versions, or from a backup file alone.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write},
    path::{Path, PathBuf},
};

use clap::Args;
use moim_raft::{
    backup::{Backup, BackupHeader, ExportSelection, ExportSource},
    command::{ExportRecord, Namespace, Room, User},
    internal,
};

use super::{
    backup::{download_backup, stale_backup_warning, verify_with_progress},
    file_argument::{Output, open_input, output_name, temporary_file, temporary_file_name},
    restore::open_backup,
};
use crate::{
    admin::export_format::{
        ExportCounts, ExportHeader, is_header, write_end, write_header, write_latest_header, write_record,
    },
    cli::{CliError, admin_client::AdminConnectionArgs, pluralize, terminal::progress::Progress},
    socketio::invalid_name_message,
};

const WRITE_BUFFER_BYTES: usize = 256 << 10;
const HEADER_BYTES_MAX: u64 = 4096;

#[derive(Args)]
#[command(after_help = "\
An export is a consistent snapshot of rooms and their data, members, conversations, messages with their edits and \
reactions, read marks, blocks and bans. The chat keeps running. Use \"moim import\" to load the file.

Examples:
  moim export chat.jsonl
  moim export ada.jsonl --user ada
  moim export lobby.jsonl --room lobby --from chat.backup")]
pub struct ExportCommand {
    /// File to write, or - for standard output; an existing export is replaced only once the new one is complete
    file: PathBuf,
    /// Export only this namespace
    #[arg(long, value_name = "NS", value_parser = |name: &str| Namespace::new(name).ok_or_else(|| invalid_name_message("a name", name)))]
    ns: Option<Namespace>,
    /// Export only this room, from the / namespace unless --ns is given
    #[arg(long, value_name = "ROOM", value_parser = |name: &str| Room::new(name).ok_or_else(|| invalid_name_message("a name", name)))]
    room: Option<Room>,
    /// Export only this user's own data and conversations, for example for a GDPR request
    #[arg(long, value_name = "USER", value_parser = |name: &str| User::new(name).ok_or_else(|| invalid_name_message("a name", name)))]
    user: Option<User>,
    /// Read this backup file, or - for standard input, instead of a running cluster
    #[arg(long, value_name = "BACKUP")]
    from: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminConnectionArgs,
}

impl ExportCommand {
    pub async fn run(self) -> Result<(), CliError> {
        let name = output_name(&self.file).display();
        let write_error = |error: io::Error| format!("cannot write {name}: {error}");
        if self.file.extension().is_some_and(|extension| extension == "gz") {
            return Err(CliError::Usage(
                "moim does not compress exports; leave out .gz, and run gzip on the file afterwards".to_owned(),
            ));
        }
        let output = Output::open(&self.file, refuse_non_export).map_err(write_error).map_err(CliError::Usage)?;
        let mut progress = output.progress();
        let backup = match &self.from {
            Some(file) => open_backup(file)?,
            None => self.download(&mut progress).await?,
        };
        let source = verify_with_progress(&backup, &mut progress, ExportSource::open)?;
        let needs_latest_version = internal::has_level_21_records(&source)?;

        for selection in self.selections_to_try() {
            let mut writer = ExportWriter::new(&output, &backup.about, selection.clone(), needs_latest_version);
            let read_before = internal::export_read_bytes(&source);
            let read_bytes = || internal::export_read_bytes(&source) - read_before;
            let size = internal::backup_size_bytes(&backup);
            let withheld_texts = progress.show_percent_during("exporting", read_bytes, size, || {
                internal::write_records(&source, &selection, &mut |record| {
                    writer.write(&record).map_err(write_error).map_err(moim_raft::Error::unavailable)
                })
            })?;
            let is_everything = selection == ExportSelection::default();
            if writer.records > 0 || is_everything {
                writer.finish().map_err(write_error).map_err(CliError::Failed)?;
                output.print_summary(&self.summary(writer.counts, withheld_texts, &backup.about));
                return Ok(());
            }
        }
        Err(CliError::failed(format!(
            "nothing is stored for {}, so nothing was written; check the name",
            self.describe_selection()
        )))
    }

    fn summary(&self, counts: ExportCounts, withheld_texts: u64, backup: &BackupHeader) -> String {
        let name = output_name(&self.file).display();
        let contents = describe_counts(counts);
        let mut text =
            format!("{name} contains {contents}, up to position {} of cluster {}.\n", backup.position, backup.cluster);
        if withheld_texts > 0 {
            text += &format!(
                "The text of {} is null, because it may have been edited after the user lost access. Export the room to see it.\n",
                pluralize(withheld_texts, "message")
            );
        }
        text + stale_backup_warning(backup)
    }

    async fn download(&self, progress: &mut Progress) -> Result<Backup, CliError> {
        let admin = self.admin.clone().open_client().await?;
        let mut file = temporary_file().map_err(CliError::failed)?;
        let name = temporary_file_name();
        let stale = false;
        download_backup(&admin, stale, &file, &name, progress).await?;
        file.rewind().map_err(|error| CliError::failed(format!("cannot read {name}: {error}")))?;
        Ok(Backup::from_file(BufReader::new(file), Path::new("the download"))?)
    }

    fn namespace(&self) -> Option<Namespace> {
        if self.ns.is_none() && self.room.is_some() { Namespace::new("/") } else { self.ns.clone() }
    }

    /// Returns the names as typed, then normalized, because older versions stored names without normalizing them.
    fn selections_to_try(&self) -> Vec<ExportSelection> {
        let typed = ExportSelection { ns: self.namespace(), room: self.room.clone(), user: self.user.clone() };
        let normalized = ExportSelection {
            ns: self.namespace(),
            room: self.room.clone().map(|room| room.normalized().unwrap_or(room)),
            user: self.user.clone().map(|user| user.normalized().unwrap_or(user)),
        };
        if typed == normalized { vec![typed] } else { vec![typed, normalized] }
    }

    fn describe_selection(&self) -> String {
        let parts = [
            self.user.as_ref().map(|user| format!("the user {:?}", user.as_str())),
            self.room.as_ref().map(|room| format!("the room {:?}", room.as_str())),
            self.namespace().map(|ns| format!("the namespace {:?}", ns.as_str())),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" in ")
    }
}

struct ExportWriter<'a> {
    output: &'a Output,
    out: BufWriter<&'a File>,
    /// The header waits for the first record, so that a selection without records produces no output.
    unwritten_header: Option<ExportHeader>,
    needs_latest_version: bool,
    records: u64,
    counts: ExportCounts,
}

impl<'a> ExportWriter<'a> {
    fn new(output: &'a Output, backup: &BackupHeader, selection: ExportSelection, needs_latest_version: bool) -> Self {
        let BackupHeader { cluster, position, made_at, .. } = backup;
        Self {
            output,
            out: BufWriter::with_capacity(WRITE_BUFFER_BYTES, output.stream_or_draft()),
            unwritten_header: Some(ExportHeader {
                cluster: cluster.clone(),
                position: *position,
                at: *made_at,
                selection,
            }),
            needs_latest_version,
            records: 0,
            counts: ExportCounts::default(),
        }
    }

    fn write(&mut self, record: &ExportRecord) -> io::Result<()> {
        self.write_header_once()?;
        write_record(&mut self.out, record)?;
        self.records += 1;
        self.counts += ExportCounts::of(record);
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        self.write_header_once()?;
        write_end(&mut self.out, self.records)?;
        self.out.flush()?;
        self.output.commit()
    }

    fn write_header_once(&mut self) -> io::Result<()> {
        let write = if self.needs_latest_version { write_latest_header } else { write_header };
        self.unwritten_header.take().map_or(Ok(()), |header| write(&mut self.out, &header))
    }
}

fn refuse_non_export(file: &Path) -> io::Result<()> {
    let mut first_line = Vec::new();
    open_input(file)?.take(HEADER_BYTES_MAX).read_until(b'\n', &mut first_line)?;
    if str::from_utf8(&first_line).is_ok_and(is_header) {
        Ok(())
    } else {
        Err(io::Error::other("it already exists and is not a moim export; choose another file name"))
    }
}

pub fn describe_counts(counts: ExportCounts) -> String {
    counts.with_nouns().map(|(count, noun)| pluralize(count, noun)).join(", ")
}
