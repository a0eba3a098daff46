//! The upgrade in place of an application.
//!
//! An application has its own command line, so it gets the upgrade's flags in an environment variable. It reads them
//! when it builds its server. It may also open the client port itself afterwards, so the inherited one is closed then.

use std::{
    env,
    io::{self, Write},
    os::{fd::RawFd, unix::process::parent_id},
    process::{self, Output},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use moim_raft::level::Level;

use super::{
    Legacy, UpgradeRefused,
    next::NextSettings,
    program::{self, CHECK, FORMER_SETTINGS, Knows, Program, TAKE_OVER},
    record::former_settings,
};
use crate::{config::Config, node::Node};

/// Environment variable with the id of the process that is upgraded, and the flags. Its name differs in form from those
/// of settings. The id keeps other processes that inherit the variable from acting on it.
pub(super) const ORDERS: &str = "_MOIM_UPGRADE";

/// Number of servers in this process.
static SERVERS: AtomicUsize = AtomicUsize::new(0);

/// The upgrade state of one server of an application.
pub struct TeamUpgrade {
    /// `None` if the program cannot be found.
    pub program: Option<Program>,
    pub legacy: Option<Legacy>,
    is_check: bool,
}

impl TeamUpgrade {
    /// Takes ownership of everything that the predecessor has left. After a rollback, `config` is replaced with the
    /// predecessor's settings.
    ///
    /// # Errors
    /// If the descriptors are not those that a predecessor leaves.
    pub fn begin(config: &mut Config) -> io::Result<Self> {
        static IS_READ: AtomicBool = AtomicBool::new(false);
        let orders = env::var(ORDERS).ok().filter(|_| !IS_READ.swap(true, Relaxed)).unwrap_or_default();
        let descriptor = |name: &str| -> Option<RawFd> {
            let own = orders.strip_prefix(&format!("{} ", process::id()))?;
            own.split(' ').find_map(|order| order.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
        };
        let legacy = descriptor(TAKE_OVER).map(Legacy::open).transpose()?;
        if let Some(settings) = descriptor(FORMER_SETTINGS) {
            *config = former_settings(settings)?;
        }
        let mut program = Program::of_this_process().ok();
        program.iter_mut().for_each(|program| program.is_teams = true);
        SERVERS.fetch_add(1, Relaxed);
        Ok(Self { program, legacy, is_check: orders == format!("{} {CHECK}", parent_id()) })
    }

    /// Prints this program's capabilities and exits, if the process was started only for the check. Call it after the
    /// settings are validated.
    pub fn answer_check(&self, config: &Config) -> io::Result<()> {
        if self.is_check {
            let mut out = io::stdout().lock();
            writeln!(out, "\n{}", serde_json::to_string(&Knows::with(config))?)?;
            process::exit(0);
        }
        Ok(())
    }

    /// Rolls back to the predecessor. Returns only if there is none, or if that fails.
    pub fn go_back(&self, why: &str) {
        if let (Some(program), Some(legacy)) =
            (&self.program, self.legacy.as_ref().filter(|legacy| legacy.can_go_back()))
        {
            let error = legacy.go_back_as(program, why);
            tracing::error!("the former program could not resume: {error}");
        }
    }
}

impl Drop for TeamUpgrade {
    fn drop(&mut self) {
        SERVERS.fetch_sub(1, Relaxed);
    }
}

pub(super) fn has_several_servers() -> bool {
    SERVERS.load(Relaxed) > 1
}

/// Parses an application's response to the check. It is the last line, because the application may print others first.
pub(super) fn understand(
    mut output: Output,
    level: Option<Level>,
    node: &Node,
) -> Result<Option<NextSettings>, UpgradeRefused> {
    if !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(" in use") {
        let why = "opens a port before it calls Builder::build, or has an earlier version of moim";
        return Err(UpgradeRefused::NeedsRestart(why.to_owned()));
    }
    output.stdout = String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default().into();
    // The setting `client` is not probed, because the application may serve a port of its own choice.
    Ok(program::understand(&output, level)?.map(|next| NextSettings { client: node.config.client, ..next }))
}
