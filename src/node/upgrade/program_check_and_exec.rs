//! For an upgrade in place: finds this process's binary on disk, checks that its new version can take over, and execs
//! it. In a rollback, execs the previous binary instead.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd},
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    time::Duration,
};

use moim_raft::{
    codec,
    level::{KNOWN, Level, Levels},
};
use rustix::io::{FdFlags, fcntl_setfd};
use sd_notify::NotifyState;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    UpgradeRefused, app,
    successor_record::{self, RollbackProgramFiles},
    successor_settings::SuccessorSettings,
};
use crate::{
    config::{ExplicitDefaults, FullConfig, limit_forecast::NamedLimits},
    node::{Node, config_warnings, defaults_check::NarrowDefault, service_monitor::program_fingerprint},
};

/// Passes the descriptor of the predecessor's record.
pub(super) const TAKE_OVER_FLAG: &str = "--take-over";
/// Makes a binary check the settings and print its [`ProgramCapabilities`].
pub(super) const TAKE_OVER_CHECK_FLAG: &str = "--take-over-check";
/// Passes the predecessor's settings, which the binary then uses instead of the current ones.
pub(super) const TAKE_OVER_SETTINGS_FLAG: &str = "--take-over-settings";
const SUCCESSOR_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The binary that this process runs, and its arguments.
#[derive(Clone, Debug)]
pub struct UpgradableProgram {
    path: PathBuf,
    arguments: Vec<OsString>,
    /// True for an [application](super::app) that embeds moim as a library.
    pub(super) is_app: bool,
}

/// A binary's response to `TAKE_OVER_CHECK_FLAG`: the formats and levels that it supports, and its settings.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramCapabilities {
    /// Version of the [record](successor_record).
    record: u32,
    /// Format of the data directory.
    format: u8,
    pub(super) levels: Levels,
    /// Earlier versions report neither their version nor the fingerprint of their build.
    #[serde(default)]
    pub(super) version: Option<String>,
    #[serde(default)]
    pub(super) build: Option<String>,
    /// The settings that the binary would run with. Earlier versions do not report them.
    #[serde(default)]
    pub(super) settings: Option<SuccessorSettings>,
    /// The cluster-wide limits in these settings. Earlier versions report neither these nor the warnings.
    #[serde(default)]
    pub(super) limits: Option<NamedLimits>,
    #[serde(default)]
    pub(super) warnings: Vec<String>,
    /// The settings whose [default](NarrowDefault) the binary would check at its start.
    #[serde(default)]
    pub(super) narrow_defaults: Vec<String>,
}

impl ProgramCapabilities {
    /// This binary's capabilities, with the settings that it was started with.
    pub fn from_config(config: &FullConfig) -> Self {
        Self::from_settings(config, &ExplicitDefaults::default())
    }

    /// Like [`Self::from_config`], for a binary that was given these defaults.
    pub(crate) fn from_settings(config: &FullConfig, defaults: &ExplicitDefaults) -> Self {
        let settings = Some(SuccessorSettings::from_config(config));
        Self {
            record: successor_record::UPGRADE_RECORD_VERSION,
            format: codec::ENVELOPE_FORMAT_VERSION,
            levels: KNOWN,
            version: Some(crate::VERSION.to_owned()),
            build: Some(program_fingerprint().to_owned()),
            settings,
            limits: Some(NamedLimits::of(&config.limit_settings(defaults))),
            warnings: config_warnings(config, defaults),
            narrow_defaults: NarrowDefault::of(config, defaults)
                .iter()
                .map(|default| default.setting().to_owned())
                .collect(),
        }
    }

    /// Checks that the binary understands data at the cluster's `level`.
    fn check_level(&self, level: Option<Level>) -> Result<(), UpgradeRefused> {
        if let Some(level) = level
            && !self.levels.contains(level)
        {
            let why = format!("is a version that can no longer read this cluster's data (level {level})");
            return Err(UpgradeRefused::NotNow(why));
        }
        Ok(())
    }

    /// Checks that the binary can read the record and the data directory as this one leaves them.
    fn check_formats(&self) -> Result<(), UpgradeRefused> {
        if (self.record, self.format) == (successor_record::UPGRADE_RECORD_VERSION, codec::ENVELOPE_FORMAT_VERSION) {
            Ok(())
        } else {
            Err(incompatible_version_error())
        }
    }
}

impl UpgradableProgram {
    /// Finds the binary by the path that it was invoked with, so that a symlink or a replaced file leads to the new
    /// version. Must be called before the working directory changes.
    pub fn of_this_process() -> io::Result<Self> {
        let mut arguments = std::env::args_os();
        let invoked_as = PathBuf::from(arguments.next().unwrap_or_default());
        let is_bare_name = invoked_as.components().count() == 1;
        let path = if is_bare_name {
            find_program_in_path(&invoked_as).map_or_else(std::env::current_exe, Ok)?
        } else {
            logical_current_dir()?.join(invoked_as)
        };
        // All three flags begin like this one. They were meant for this start only.
        let is_take_over_flag = |argument: &OsString| argument.to_string_lossy().starts_with(TAKE_OVER_FLAG);
        let arguments = arguments.filter(|argument| !is_take_over_flag(argument)).collect();
        Ok(Self { path, arguments, is_app: false })
    }

    pub fn into_path(self) -> PathBuf {
        self.path
    }

    /// Checks that the binary on disk starts with the current settings, and understands data at the cluster's `level`.
    pub(super) async fn check_new_version(
        &self,
        node: &Node,
        level: Option<Level>,
    ) -> Result<ProgramCapabilities, UpgradeRefused> {
        if self.is_app && app::has_several_servers() {
            return Err(UpgradeRefused::NeedsRestart("this process runs several servers".to_owned()));
        }
        let mut command = tokio::process::Command::from(self.command(&self.path, &[TAKE_OVER_CHECK_FLAG.to_owned()]));
        command.stdin(Stdio::null()).kill_on_drop(true);
        let result = match timeout(SUCCESSOR_CHECK_TIMEOUT, command.output()).await {
            Ok(Ok(output)) if self.is_app => app::parse_app_capabilities(output, level, node),
            Ok(Ok(output)) => parse_program_capabilities(&output, level),
            Ok(Err(error)) => Err(UpgradeRefused::NotNow(format!("cannot be run: {error}"))),
            Err(_) => {
                Err(UpgradeRefused::NotNow(format!("does not respond within {} s", SUCCESSOR_CHECK_TIMEOUT.as_secs())))
            }
        };
        result.map_err(|refused| self.prefix_reason_with_path(refused))
    }

    /// Checks that a binary with these capabilities can take over from this process, on this system.
    pub(super) fn check_can_take_over(&self, next: &ProgramCapabilities) -> Result<(), UpgradeRefused> {
        successor_record::check_system_support().map_err(|error| {
            let why = format!("an upgrade in place needs memfd_create and /proc, which fail on this system: {error}");
            UpgradeRefused::NeedsRestart(why)
        })?;
        next.check_formats().map_err(|refused| self.prefix_reason_with_path(refused))
    }

    /// Asks the binary on disk for its version, which an earlier release's check does not report.
    pub(super) async fn read_version(&self) -> Option<String> {
        if self.is_app {
            return None;
        }
        let mut command = tokio::process::Command::new(&self.path);
        let output = command.arg("--version").stdin(Stdio::null()).kill_on_drop(true).output();
        let output = timeout(SUCCESSOR_CHECK_TIMEOUT, output).await.ok()?.ok()?;
        Some(str::from_utf8(&output.stdout).ok()?.trim().strip_prefix("moim ")?.to_owned())
    }

    fn prefix_reason_with_path(&self, refused: UpgradeRefused) -> UpgradeRefused {
        let prefixed = |why| format!("{} {why}", self.path.display());
        match refused {
            UpgradeRefused::Settings(why) => UpgradeRefused::Settings(prefixed(why)),
            UpgradeRefused::NotNow(why) => UpgradeRefused::NotNow(prefixed(why)),
            UpgradeRefused::NeedsRestart(why) => UpgradeRefused::NeedsRestart(prefixed(why)),
        }
    }

    /// Replaces this process with the successor, which gets `record` and every descriptor in `kept`. If the new binary
    /// cannot be run, the current one is run again. Returns only if that fails too.
    pub(super) fn exec_successor(&self, record: &File, kept: &[BorrowedFd<'_>]) -> io::Error {
        if let Err(error) = clear_cloexec(kept.iter().copied().chain([record.as_fd()])) {
            return error;
        }
        notify_systemd_reloading();
        let exec = |program: &Path| self.command(program, &[format!("{TAKE_OVER_FLAG}={}", record.as_raw_fd())]).exec();
        let error = exec(&self.path);
        eprintln!("moim: {} cannot be run: {error}; the previous binary resumes", self.path.display());
        exec(Path::new("/proc/self/exe"))
    }

    /// Replaces this process with the `predecessor`'s binary and settings, keeping the descriptors in `kept` open.
    /// Returns only if that fails.
    pub(super) fn roll_back(
        &self,
        predecessor: &RollbackProgramFiles,
        record: &File,
        kept: &[BorrowedFd<'_>],
    ) -> io::Error {
        let RollbackProgramFiles { program, settings } = predecessor;
        if let Err(error) = clear_cloexec(kept.iter().copied().chain([record.as_fd(), settings.as_fd()])) {
            return error;
        }
        notify_systemd_reloading();
        let flags = [
            format!("{TAKE_OVER_FLAG}={}", record.as_raw_fd()),
            format!("{TAKE_OVER_SETTINGS_FLAG}={}", settings.as_raw_fd()),
        ];
        self.command(Path::new(&format!("/proc/self/fd/{}", program.as_raw_fd())), &flags).exec()
    }

    /// Builds a command that runs `program` the way this process was invoked, with these additional flags.
    fn command(&self, program: &Path, flags: &[String]) -> Command {
        let mut command = Command::new(program);
        command.arg0(&self.path).args(&self.arguments);
        if self.is_app {
            command.env(app::UPGRADE_ENV_VAR, format!("{} {}", std::process::id(), flags.join(" ")));
        } else {
            command.args(flags);
        }
        command
    }
}

/// Clears close-on-exec, so that the next binary inherits these descriptors.
fn clear_cloexec<'a>(kept: impl Iterator<Item = BorrowedFd<'a>>) -> io::Result<()> {
    for fd in kept {
        fcntl_setfd(fd, FdFlags::empty())?;
    }
    Ok(())
}

/// Returns the working directory as the shell names it, without resolving symlinks, because one may point to a new
/// release by the time of an upgrade.
fn logical_current_dir() -> io::Result<PathBuf> {
    let inode_of = |directory: &Path| directory.metadata().map(|metadata| (metadata.dev(), metadata.ino())).ok();
    if let Some(pwd) = std::env::var_os("PWD").map(PathBuf::from)
        && pwd.is_absolute()
        && inode_of(&pwd).is_some()
        && inode_of(&pwd) == inode_of(Path::new("."))
    {
        return Ok(pwd);
    }
    std::env::current_dir()
}

pub(super) fn parse_program_capabilities(
    output: &Output,
    level: Option<Level>,
) -> Result<ProgramCapabilities, UpgradeRefused> {
    if output.status.success() {
        let capabilities = serde_json::from_slice::<ProgramCapabilities>(&output.stdout)
            .map_err(|_| UpgradeRefused::NotNow("is not moim, or is incomplete".to_owned()))?;
        capabilities.check_level(level)?;
        return Ok(capabilities);
    }

    let stderr = String::from_utf8_lossy(&output.stderr);
    // Versions that predate upgrades in place print this.
    if stderr.contains(&format!("unexpected argument '{TAKE_OVER_CHECK_FLAG}'")) {
        return Err(incompatible_version_error());
    }
    let message = stderr.trim().trim_start_matches("moim: ");
    let why = if message.is_empty() { output.status.to_string() } else { message.to_owned() };
    Err(UpgradeRefused::Settings(format!("does not start with the settings of this node: {why}")))
}

fn incompatible_version_error() -> UpgradeRefused {
    UpgradeRefused::NeedsRestart("is a version that cannot take over from this one".to_owned())
}

/// Notifies systemd that this process is reloading. The successor reports when it is ready.
fn notify_systemd_reloading() {
    let notified = NotifyState::monotonic_usec_now().and_then(|now| sd_notify::notify(&[NotifyState::Reloading, now]));
    if let Err(error) = notified {
        eprintln!("moim: systemd could not be notified that this process is replaced: {error}");
    }
}

fn find_program_in_path(name: &Path) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|directory| directory.join(name)).find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successor_must_support_record_format_and_level() {
        let capabilities = |record, format, max| ProgramCapabilities {
            record,
            format,
            levels: Levels { min: 1, max },
            version: None,
            build: None,
            settings: None,
            limits: None,
            warnings: Vec::new(),
            narrow_defaults: Vec::new(),
        };
        let record = successor_record::UPGRADE_RECORD_VERSION;
        let format = codec::ENVELOPE_FORMAT_VERSION;
        assert!(capabilities(record, format, 3).check_level(Some(3)).is_ok());
        assert!(capabilities(record, format, 3).check_formats().is_ok());
        assert!(capabilities(record, format, 3).check_level(None).is_ok());
        let too_old = capabilities(record, format, 2).check_level(Some(3));
        assert!(matches!(too_old, Err(UpgradeRefused::NotNow(_))), "a restart would not help");
        for other in [capabilities(record + 1, format, 3), capabilities(record, format + 1, 3)] {
            assert!(matches!(other.check_formats(), Err(UpgradeRefused::NeedsRestart(_))));
        }
    }
}
