//! Reads and writes backup files.
//!
//! ```text
//! moim backup 1⏎                 name and format version
//! [length][envelope: header]     origin and contents
//! [a snapshot]                   the state's durable rows, in checksummed parts of a megabyte
//! ```
//!
//! Every reader reads the whole file before writing anything, and refuses one that is truncated, damaged or newer.
//! Released formats stay readable forever, so any change needs a new version in the first line.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::rows_to_back_up::{BackupCounts, DurableRows};
use crate::{
    codec::{self, EnvelopeKind},
    command::{Position, Stamp},
    disk::{
        checkpoint::AppliedPoint,
        identity::ClusterId,
        snapshot::{SnapshotReader, SnapshotWriter},
    },
    error::{Error, Result},
    level::{KNOWN, Level},
    wire::{WireMembership, WireStoredMembership},
};

const BACKUP_MAGIC_PREFIX: &str = "moim backup ";
const BACKUP_FORMAT_VERSION: u32 = 1;
const MAGIC_LINE_BYTES_MAX: u64 = 32;
const BACKUP_HEADER_BYTES_MAX: u32 = 4096;

/// A backup's origin and contents. This is stored, so changing it needs a new format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    pub cluster: ClusterId,
    /// The binary that wrote the file, followed by " (stale)" if the newest data may be missing.
    pub version: String,
    /// Wall clock time when the backup started.
    pub made_at: Stamp,
    /// Time of day of the last command.
    pub clock: Stamp,
    /// Last position that the backup contains.
    pub position: Position,
    pub level: Option<Level>,
    pub counts: BackupCounts,
}

pub const STALE_BACKUP_VERSION_SUFFIX: &str = " (stale)";

impl BackupHeader {
    /// True if the newest data may be missing, because the backup was taken without a quorum.
    pub fn is_stale(&self) -> bool {
        self.version.ends_with(STALE_BACKUP_VERSION_SUFFIX)
    }
}

/// Writes a backup. `durable` says which rows to copy, and must come from a scan of `snapshot`.
pub(super) fn write_backup<W: Write>(
    mut out: W,
    header: &BackupHeader,
    durable: &DurableRows,
    snapshot: SnapshotReader,
) -> Result<W> {
    let header = codec::encode_with_envelope(EnvelopeKind::Backup, header)?;
    let length = (header.len() as u32).to_be_bytes();
    let magic_line = format!("{BACKUP_MAGIC_PREFIX}{BACKUP_FORMAT_VERSION}\n");
    let preamble = [magic_line.as_bytes(), &length, &header].concat();
    out.write_all(&preamble).map_err(|e| Error::unavailable(format!("the backup's receiver has disconnected: {e}")))?;
    let name_in_errors = Path::new("the backup");
    let mut writer = SnapshotWriter::begin(out, &applied_point_without_log(durable), name_in_errors)?;
    durable.copy_to(snapshot, &mut writer)?;
    writer.finish()
}

/// The snapshot header for a backup, which has rows but no log or nodes.
fn applied_point_without_log(durable: &DurableRows) -> AppliedPoint {
    let membership = WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
    AppliedPoint { applied: None, membership, hash: durable.checksum().hash, pairs: durable.checksum().pairs }
}

/// An open backup whose header has been read.
#[derive(Debug)]
pub struct Backup {
    path: PathBuf,
    file: File,
    pub about: BackupHeader,
    /// Offset of the snapshot in `file`.
    rows_offset: u64,
}

impl Backup {
    /// Reads the header.
    ///
    /// # Errors
    /// `Refused` if the file is unreadable, not a backup, damaged, or from a newer version.
    pub fn open(path: &Path) -> Result<Self> {
        Self::from_file(BufReader::new(File::open(path).map_err(|e| read_error(path, &e))?), path)
    }

    /// Like [`Backup::open`], for a regular file that is already open. `name` is used in error messages.
    #[doc(hidden)]
    pub fn from_file(mut input: BufReader<File>, name: &Path) -> Result<Self> {
        let about = read_preamble(&mut input, name)?;
        let rows_offset = input.stream_position().map_err(|e| read_error(name, &e))?;
        Ok(Self { path: name.to_owned(), file: input.into_inner(), about, rows_offset })
    }

    /// Like [`Backup::from_file`], for a stream. A restore reads the rows twice, so they go to the empty `spool` file.
    #[doc(hidden)]
    pub fn from_stream(mut input: impl BufRead, name: &Path, mut spool: File) -> Result<Self> {
        let about = read_preamble(&mut input, name)?;
        io::copy(&mut input, &mut spool).map_err(|e| {
            Error::unavailable(format!("cannot copy {} to a temporary file in TMPDIR: {e}", name.display()))
        })?;
        Ok(Self { path: name.to_owned(), file: spool, about, rows_offset: 0 })
    }

    /// Size of the file, or 0 if it is unknown.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |file| file.len())
    }

    /// The offset that the newest reader has reached, or 0 if it is unknown.
    pub(crate) fn read_offset(&self) -> u64 {
        (&self.file).stream_position().unwrap_or_default()
    }

    /// Verifies the backup by reading the whole file.
    ///
    /// # Errors
    /// `Refused` if it is damaged or truncated.
    pub fn check(&self) -> Result<()> {
        self.summarize_rows().map(|_| ())
    }

    pub(super) fn summarize_rows(&self) -> Result<DurableRows> {
        let rows = self.open_rows().and_then(DurableRows::scan_snapshot).map_err(|e| damaged_backup_error(e.why()))?;
        // Header and rows have passed their own checksums, so a mismatch means that two backups were mixed.
        if rows.last_command_position()? == self.about.position {
            Ok(rows)
        } else {
            Err(damaged_backup_error(&format!("{} has the header of another backup", self.path.display())))
        }
    }

    /// Starts reading the rows. All readers share the file's offset, so only the newest may be used.
    pub(super) fn open_rows(&self) -> Result<SnapshotReader> {
        let failed = |e: io::Error| read_error(&self.path, &e);
        let mut input = BufReader::new(self.file.try_clone().map_err(failed)?);
        input.seek(SeekFrom::Start(self.rows_offset)).map_err(failed)?;
        SnapshotReader::of(input, &self.path)
    }
}

/// Reads everything before the rows, and refuses what this version cannot restore.
fn read_preamble(input: &mut impl BufRead, path: &Path) -> Result<BackupHeader> {
    let magic_line = read_magic_line(input).map_err(|e| read_error(path, &e))?;
    let Some(format) = magic_line.as_deref().and_then(parse_format_version) else {
        return Err(Error::refused(format!(
            "{} is not a moim backup. Specify an unmodified file written by \"moim backup\"",
            path.display()
        )));
    };
    if format != BACKUP_FORMAT_VERSION {
        return Err(backup_too_new_error(
            path,
            &format!("its format is {format}, and this version reads {BACKUP_FORMAT_VERSION}"),
        ));
    }
    let header = read_backup_header(input).map_err(|why| damaged_backup_error(&format!("{} {why}", path.display())))?;
    if let Some(level) = header.level.filter(|level| *level > KNOWN.max) {
        return Err(backup_too_new_error(
            path,
            &format!("its cluster was at level {level}, and this version supports {}", KNOWN.max),
        ));
    }
    Ok(header)
}

fn parse_format_version(magic_line: &str) -> Option<u32> {
    magic_line.strip_prefix(BACKUP_MAGIC_PREFIX)?.parse().ok()
}

/// Reads the first line without its line feed. Returns `None` if it is too long, unterminated or not UTF-8.
fn read_magic_line(input: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    input.take(MAGIC_LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok(line.strip_suffix(b"\n").and_then(|line| std::str::from_utf8(line).ok()).map(str::to_owned))
}

fn read_backup_header(input: &mut impl Read) -> Result<BackupHeader, String> {
    let mut length = [0; 4];
    input.read_exact(&mut length).map_err(|_| "is truncated")?;
    let length = u32::from_be_bytes(length);
    if length > BACKUP_HEADER_BYTES_MAX {
        return Err("is damaged: its header is too long".to_owned());
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes).map_err(|_| "is truncated")?;
    codec::decode(EnvelopeKind::Backup, &bytes).map_err(|e| format!("is damaged: {}", e.why()))
}

fn read_error(path: &Path, error: &io::Error) -> Error {
    Error::refused(format!("cannot read {}: {error}", path.display()))
}

pub(super) fn damaged_backup_error(why: &str) -> Error {
    Error::refused(format!("{why}. Copy the backup again from its source, or use an earlier one"))
}

fn backup_too_new_error(path: &Path, why: &str) -> Error {
    Error::refused(format!(
        "the backup {} was written by a newer version of moim: {why}. Restore it with that version, or a later one",
        path.display()
    ))
}
