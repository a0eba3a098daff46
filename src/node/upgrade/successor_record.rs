//! The record that a process leaves for its successor in an upgrade in place: its clients' descriptors and data.
//!
//! The record is an in-memory file, whose descriptor the successor gets as an argument. Nobody else can read it, which
//! matters because it holds the clients' headers and `auth`, and the Engine.IO ids of those that poll or are proxied.
//! For a rollback, the predecessor also leaves its binary and its settings.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    io::{self, Seek, SeekFrom, Write},
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
    path::PathBuf,
    time::SystemTime,
};

use moim_raft::{command::Position, level::Level, state::RoomName};
use rustix::{
    fs::{FileType, fstat},
    io::{FdFlags, fcntl_setfd},
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{admin_port::AdminUpgradeRecord, presence::OnlineUsers, proxied_websockets::ProxyUpgradeRecord};
pub use crate::session::inherited_seats::{PollingUpgradeRecord, WebSocketUpgradeRecord};
use crate::{
    config::FullConfig,
    deploy::{evidence::Fingerprint, verdict::InheritedVerdict},
};

/// The record's format version. A process only upgrades to a binary with the same version.
pub const UPGRADE_RECORD_VERSION: u32 = 1;
/// The in-memory file's name, which `/proc` shows as the descriptor's target.
const MEMFD_NAME: &str = "moim-handover";

#[derive(Serialize, Deserialize)]
pub struct UpgradeRecord {
    pub version: u32,
    /// The clients have received everything up to this position.
    pub played: Position,
    /// Users that were online at that position. Empty if the replay includes presence changes.
    pub online: OnlineUsers,
    /// When the predecessor stopped reading from its clients.
    pub silent_since: SystemTime,
    /// Number of clients that could not be kept.
    pub closed: usize,
    /// The client port. `None` if it has to be opened again.
    pub listener: Option<RawFd>,
    pub clients: Vec<WebSocketUpgradeRecord>,
    #[serde(default)]
    pub polling: Vec<PollingUpgradeRecord>,
    #[serde(default)]
    pub relayed: ProxyUpgradeRecord,
    #[serde(default)]
    pub(crate) admin: AdminUpgradeRecord,
    /// The links to workers, and the state of their clients.
    #[serde(default)]
    pub(crate) workers: Option<Box<RawValue>>,
    /// Rooms that are still due a `moim:expired` event, each with the newest message that it dropped.
    #[serde(default)]
    pub(crate) expiries: Vec<(RoomName, Position)>,
    #[serde(default)]
    pub(crate) verdict: Option<InheritedVerdict>,
    #[serde(default)]
    pub(crate) admitted_credentials: VecDeque<Fingerprint>,
    /// The predecessor, for a rollback if the successor cannot start.
    #[serde(default)]
    pub former: Option<PredecessorFds>,
    /// Highest format level that the predecessor understands. Earlier versions do not report it.
    #[serde(default)]
    pub former_max_level: Option<Level>,
    /// Why the successor could not start. Set in a rollback, when the record goes back to the previous binary.
    #[serde(default)]
    pub failed: Option<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct PredecessorFds {
    program: RawFd,
    settings: RawFd,
}

/// A process's binary, and its settings as an in-memory file.
pub struct RollbackProgramFiles {
    pub program: OwnedFd,
    pub settings: OwnedFd,
}

impl UpgradeRecord {
    pub fn write(&self) -> io::Result<File> {
        let mut file = memory_file()?;
        let mut writer = io::BufWriter::new(&mut file);
        serde_json::to_writer(&mut writer, self)?;
        writer.flush()?;
        drop(writer);
        Ok(file)
    }

    /// Takes ownership of `fd`, and reads the record in it. Fails if the record has another version.
    pub fn read(fd: RawFd) -> io::Result<Self> {
        let mut file = File::from(adopt_inherited_fd(fd, MEMFD_NAME)?);
        file.seek(SeekFrom::Start(0))?;
        // Read it whole, because parsing from a reader takes several times as long, and the clients are waiting.
        let record: Self = serde_json::from_str(&io::read_to_string(file)?)?;
        match record.version {
            UPGRADE_RECORD_VERSION => Ok(record),
            other => Err(io::Error::other(format!(
                "the record has version {other}, and this binary supports {UPGRADE_RECORD_VERSION}"
            ))),
        }
    }
}

impl RollbackProgramFiles {
    pub fn current(config: &FullConfig) -> io::Result<Self> {
        let program = File::open("/proc/self/exe")?.into();
        let mut settings = memory_file()?;
        serde_json::to_writer(&mut settings, &config.written())?;
        Ok(Self { program, settings: settings.into() })
    }

    /// The predecessor's settings, as far as this version knows them.
    pub fn read_settings(&self) -> io::Result<FullConfig> {
        Ok(FullConfig::read_known(&read_written_settings(self.settings.try_clone()?)?))
    }

    pub fn to_record_fds(&self) -> PredecessorFds {
        PredecessorFds { program: self.program.as_raw_fd(), settings: self.settings.as_raw_fd() }
    }

    pub fn adopt(PredecessorFds { program, settings }: PredecessorFds) -> io::Result<Self> {
        let any_path = "/";
        Ok(Self {
            program: adopt_inherited_fd(program, any_path)?,
            settings: adopt_inherited_fd(settings, MEMFD_NAME)?,
        })
    }
}

/// Reads the settings that the predecessor left in this descriptor.
///
/// # Errors
/// If they are not there, or this binary does not know one of them.
pub fn read_predecessor_settings(fd: RawFd) -> io::Result<FullConfig> {
    FullConfig::read_back(&read_written_settings(adopt_inherited_fd(fd, MEMFD_NAME)?)?).map_err(io::Error::other)
}

fn read_written_settings(file: OwnedFd) -> io::Result<BTreeMap<String, String>> {
    let mut file = File::from(file);
    file.seek(SeekFrom::Start(0))?;
    Ok(serde_json::from_reader(io::BufReader::new(file))?)
}

/// Checks that this system has in-memory files and `/proc`, which are needed to pass a record.
pub fn check_system_support() -> io::Result<()> {
    let file = memory_file()?;
    descriptor_target(file.as_raw_fd()).map(drop)
}

fn descriptor_target(fd: RawFd) -> io::Result<PathBuf> {
    std::fs::read_link(format!("/proc/self/fd/{fd}"))
}

#[cfg(target_os = "linux")]
fn memory_file() -> io::Result<File> {
    Ok(File::from(rustix::fs::memfd_create(MEMFD_NAME, rustix::fs::MemfdFlags::CLOEXEC)?))
}

#[cfg(not(target_os = "linux"))]
fn memory_file() -> io::Result<File> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "it is not Linux"))
}

pub fn adopt_inherited_socket(fd: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: The borrow ends with the call, which fails if the descriptor is not open.
    let stat = (fd >= 0).then(|| fstat(unsafe { BorrowedFd::borrow_raw(fd) })).transpose()?;
    // `descriptor_target` would also identify a socket, but takes ten times as long as `fstat`.
    let is_socket = stat.is_some_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Socket);
    adopt_open_fd(fd, is_socket)
}

/// Takes ownership of an inherited file whose path contains `name`.
fn adopt_inherited_fd(fd: RawFd, name: &str) -> io::Result<OwnedFd> {
    adopt_open_fd(fd, descriptor_target(fd)?.to_string_lossy().contains(name))
}

/// Takes ownership of an open descriptor, and sets close-on-exec, so that child processes do not inherit it.
fn adopt_open_fd(fd: RawFd, is_expected_kind: bool) -> io::Result<OwnedFd> {
    if !is_expected_kind {
        return Err(io::Error::other(format!("descriptor {fd} was not left by the previous process")));
    }
    // SAFETY: The caller has checked that the descriptor is open. Nothing else in this process owns it, because it was
    // open before this binary started, and a record names each descriptor once.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    fcntl_setfd(&fd, FdFlags::CLOEXEC)?;
    Ok(fd)
}
