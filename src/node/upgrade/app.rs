//! Upgrades in place for an application that embeds moim as a library.
//!
//! An application has its own command line, so it gets the upgrade's flags in an environment variable, which is read
//! when it builds its server. The new binary runs twice: first as a child process, which only prints its capabilities
//! (the *preflight check*), and then through `exec`, as the successor.
//!
//! The application may open the client port itself afterwards, in which case the inherited port is closed.

use std::{
    env,
    io::{self, Write},
    os::{fd::RawFd, unix::process::parent_id},
    process::{self, Output},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use moim_raft::level::Level;

use super::{
    InheritedState, UpgradeRefused,
    program_check_and_exec::{
        self, ProgramCapabilities, TAKE_OVER_CHECK_FLAG, TAKE_OVER_FLAG, TAKE_OVER_SETTINGS_FLAG, UpgradableProgram,
    },
    successor_record::read_predecessor_settings,
};
use crate::{
    config::{ExplicitDefaults, FullConfig},
    node::Node,
};

/// Holds the id of the process being upgraded, followed by the flags. The id keeps other processes that inherit the
/// variable from acting on it. The name deliberately does not look like a setting's.
pub(super) const UPGRADE_ENV_VAR: &str = "_MOIM_UPGRADE";

static SERVERS_IN_PROCESS: AtomicUsize = AtomicUsize::new(0);

pub struct AppUpgradeState {
    /// `None` if the binary cannot be found.
    pub program: Option<UpgradableProgram>,
    pub inheritance: Option<InheritedState>,
    is_preflight_check: bool,
}

impl AppUpgradeState {
    /// Takes ownership of everything that the predecessor left. After a rollback, `config` is replaced with the
    /// predecessor's settings.
    ///
    /// # Errors
    /// If the descriptors are not those that a predecessor leaves.
    pub fn from_env(config: &mut FullConfig) -> io::Result<Self> {
        let variable = take_upgrade_variable();
        // The variable begins with the id of the process being upgraded. That is the successor's own id, because an
        // exec keeps it. For the preflight check, it is the parent's id.
        let descriptor = |flag_name: &str| -> Option<RawFd> {
            let flags = variable.strip_prefix(&format!("{} ", process::id()))?;
            flags.split(' ').find_map(|flag| flag.strip_prefix(flag_name)?.strip_prefix('=')?.parse().ok())
        };
        let inheritance = descriptor(TAKE_OVER_FLAG).map(InheritedState::open).transpose()?;
        if let Some(settings) = descriptor(TAKE_OVER_SETTINGS_FLAG) {
            *config = read_predecessor_settings(settings)?;
        }

        let mut program = UpgradableProgram::of_this_process().ok();
        if let Some(program) = &mut program {
            program.is_app = true;
        }
        SERVERS_IN_PROCESS.fetch_add(1, Relaxed);
        let is_preflight_check = variable == format!("{} {TAKE_OVER_CHECK_FLAG}", parent_id());
        Ok(Self { program, inheritance, is_preflight_check })
    }

    /// In a preflight check, prints this binary's capabilities and exits. Call this after validating the settings.
    pub fn print_capabilities_if_asked(&self, config: &FullConfig, defaults: &ExplicitDefaults) -> io::Result<()> {
        if self.is_preflight_check {
            let mut config = config.clone();
            let mut out = io::stdout().lock();
            config.fill_derived_defaults().map_err(io::Error::other)?;
            writeln!(out, "\n{}", serde_json::to_string(&ProgramCapabilities::from_settings(&config, defaults))?)?;
            process::exit(0);
        }
        Ok(())
    }

    /// Rolls back to the predecessor. Returns only if there is none, or if that fails.
    pub fn roll_back(&self, why: &str) {
        if let Some(program) = &self.program
            && let Some(inheritance) = &self.inheritance
            && inheritance.can_roll_back()
        {
            let error = inheritance.exec_predecessor(program, why);
            tracing::error!("the previous binary could not resume: {error}");
        }
    }
}

impl Drop for AppUpgradeState {
    fn drop(&mut self) {
        SERVERS_IN_PROCESS.fetch_sub(1, Relaxed);
    }
}

/// Returns an empty string if the variable is unset, or an earlier caller has taken it.
fn take_upgrade_variable() -> String {
    static WAS_READ: AtomicBool = AtomicBool::new(false);
    let Ok(variable) = env::var(UPGRADE_ENV_VAR) else { return String::new() };
    let was_read = WAS_READ.swap(true, Relaxed);
    if was_read { String::new() } else { variable }
}

pub(super) fn has_several_servers() -> bool {
    SERVERS_IN_PROCESS.load(Relaxed) > 1
}

/// Parses the output of a preflight check. Only the last line counts, because the application may print others first.
pub(super) fn parse_app_capabilities(
    mut output: Output,
    level: Option<Level>,
    node: &Node,
) -> Result<ProgramCapabilities, UpgradeRefused> {
    let failed_on_taken_port = !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(" in use");
    if failed_on_taken_port {
        let why = "opens a port before it calls Builder::build, or has an earlier version of moim";
        return Err(UpgradeRefused::NeedsRestart(why.to_owned()));
    }
    output.stdout = String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default().into();
    let mut capabilities = program_check_and_exec::parse_program_capabilities(&output, level)?;
    // The `client` setting is neither tested nor compared, because the application may choose its own port.
    if let Some(settings) = &mut capabilities.settings {
        settings.client = node.config.client;
        settings.written.remove("client");
    }
    Ok(capabilities)
}
