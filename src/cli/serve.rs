//! `moim serve`: runs one node until it is stopped. An upgrade in place also starts the new binary through this
//! command, with the hidden `--take-over` flags.

use std::{io, os::fd::RawFd};

use clap::Args;
use moim_raft::Error;
use tokio::sync::oneshot;
use tracing_appender::non_blocking::WorkerGuard;

use super::{CliError, log_setup, print_stdout, settings::setting_flags::SettingsArgs};
use crate::{
    config::LogFormat,
    handlers::Handlers,
    node::upgrade::{
        InPlaceUpgradeContext, InheritedState,
        program_check_and_exec::{ProgramCapabilities, UpgradableProgram},
        successor_record::read_predecessor_settings,
    },
    server,
    server::{Ended, ExitReason, Signals},
};

#[derive(Args)]
#[command(after_help = "\
Each setting can be a flag, a variable (--drain-window is MOIM_DRAIN_WINDOW) or a key in the file (window in \
[drain]), in that order of precedence. --help lists all settings. SIGTERM drains and stops the node.

Examples:
  moim serve --auth open
  moim serve --auth open --name a --join a:3200,b:3200,c:3200 --expect 3 \\
             --peer 10.0.0.1:3200 --cluster-secret-file secret

Three nodes on one machine:
  for n in 1 2 3; do
    moim serve --auth open --name n$n --data data$n --client 127.0.0.1:300$n \\
      --admin 127.0.0.1:310$n --peer 127.0.0.1:320$n --expect 3 \\
      --join 127.0.0.1:3201,127.0.0.1:3202,127.0.0.1:3203 &
  done")]
pub struct ServeCommand {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Stop when standard input ends: a parent that dies takes its nodes with it
    #[arg(long, hide = true)]
    parent_stdin: bool,
    /// Take over the connections of the predecessor process, which are in this descriptor
    #[arg(long, hide = true, value_name = "FD")]
    take_over: Option<RawFd>,
    /// Settings of the predecessor process, instead of the current ones
    #[arg(long, hide = true, value_name = "FD")]
    take_over_settings: Option<RawFd>,
    /// Only check the settings, and write the format versions that this binary can take over
    #[arg(long, hide = true)]
    take_over_check: bool,
}

impl ServeCommand {
    pub async fn run(mut self) -> Result<(), CliError> {
        if self.take_over_check {
            let (config, defaults) = self.settings.node_config()?;
            let capabilities = ProgramCapabilities::from_settings(&config, &defaults);
            print_stdout(&serde_json::to_string(&capabilities).map_err(CliError::failed)?);
            return Ok(());
        }

        let inherited = self.take_over.map(InheritedState::open).transpose().map_err(CliError::failed)?;
        // An older predecessor does not pass on its settings, so check whether their file has changed since it started.
        if let (Some(inherited), Some(file)) = (&inherited, self.settings.file()) {
            inherited.note_settings_file(file);
        }
        let mut log_format = self.settings.log_format();
        let mut log_guard = None;
        let outcome = self.serve(inherited.clone(), &mut log_format, &mut log_guard).await;
        let Err(failure) = outcome else { return Ok(()) };

        // A failed upgrade in place returns to the previous binary, if it still can.
        let Some(inherited) = inherited.filter(InheritedState::can_roll_back) else {
            return Err(log_setup::log_final_error(failure, log_format));
        };
        // Flush the log before the previous binary replaces this process.
        drop(log_guard);
        let error = inherited.roll_back(&failure.to_string());
        Err(CliError::failed(format!("{failure}; the previous binary could not resume: {error}")))
    }

    /// Runs the node. Sets `log_format` and `log_guard` once the settings are known, for reporting a failure.
    async fn serve(
        &mut self,
        inherited: Option<InheritedState>,
        log_format: &mut LogFormat,
        log_guard: &mut Option<WorkerGuard>,
    ) -> Result<(), CliError> {
        let unread_file_warning = self.settings.unread_file_warning();
        let (config, defaults) = match self.take_over_settings {
            Some(fd) => (read_predecessor_settings(fd).map_err(CliError::failed)?, Default::default()),
            None => std::mem::take(&mut self.settings).node_config().map_err(missing_file_as_transient)?,
        };
        *log_format = config.log.format;
        let in_place = InPlaceUpgradeContext {
            program: UpgradableProgram::of_this_process().map_err(CliError::failed)?,
            legacy: inherited,
        };
        let Signals { stop, hurry } = catch_stop_signals(self.parent_stdin)
            .map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))?;
        *log_guard = Some(log_setup::start_logging(&config.log)?);
        if let Some(warning) = unread_file_warning {
            tracing::warn!("{warning}");
        }

        let ended =
            server::run_with_explicit_defaults(config, defaults, Handlers::default(), stop, hurry, Some(in_place))
                .await;
        let exit = match ended {
            Ok(Ended::Upgrade(leaving)) => {
                // Flush the log before the new binary replaces this process.
                drop(log_guard.take());
                let error = leaving.exec_successor();
                return Err(CliError::failed(format!("the new binary could not be started: {error}")));
            }
            Ok(Ended::Exit(reason)) => Ok(reason),
            Err(error) => Err(error),
        };
        exit_reason_to_result(exit)
    }
}

/// Maps a missing file to exit code 1, so that a supervisor restarts the node. Its disk may not be mounted yet.
fn missing_file_as_transient(failure: CliError) -> CliError {
    match failure {
        CliError::FileMissing(why) => CliError::Failed(why),
        other => other,
    }
}

fn exit_reason_to_result(exit: moim_raft::Result<ExitReason>) -> Result<(), CliError> {
    match exit {
        Ok(ExitReason::Shutdown) => Ok(()),
        Ok(ExitReason::Removed) => Err(CliError::Unsafe(server::REMOVED.to_owned())),
        Ok(ExitReason::Unsafe(why)) => Err(CliError::Unsafe(why)),
        Err(Error::Refused(why)) => Err(CliError::Usage(why)),
        Err(Error::Unavailable(why)) => Err(CliError::Failed(why)),
        Err(error) => Err(CliError::failed(error)),
    }
}

fn catch_stop_signals(parent_stdin: bool) -> io::Result<Signals> {
    let Signals { stop, hurry } = Signals::catch()?;
    let stop = async move {
        tokio::select! {
            () = stop => {}
            () = wait_for_stdin_eof(), if parent_stdin => {}
        }
    };
    Ok(Signals { stop: Box::pin(stop), hurry })
}

/// Waits for EOF or an error on standard input, which means that the parent is gone. This reads on a detached thread,
/// because a pending read on tokio's stdin would block the runtime's shutdown.
async fn wait_for_stdin_eof() {
    let (sender, ended) = oneshot::channel();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        let _ = sender.send(());
    });
    let _ = ended.await;
}
