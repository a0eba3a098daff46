//! Catches termination signals for commands that must clean up before they exit.

use std::io::{IsTerminal, stderr};

use futures_util::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{CliError, processes::is_signal_ignored};

/// Starts catching SIGINT, SIGTERM and SIGHUP. The future completes when the first one arrives.
pub fn catch_stop_signal() -> Result<impl Future<Output = ()>, CliError> {
    let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
    let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
    let mut signals = kinds.map(signal).collect::<Result<Vec<_>, _>>().map_err(CliError::failed)?;
    Ok(async move { _ = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await })
}

/// True if the command runs under `nohup`. Only Linux reports this; elsewhere a missing terminal implies it.
fn is_hangup_ignored() -> bool {
    is_signal_ignored(SignalKind::hangup().as_raw_value()).unwrap_or_else(|| !stderr().is_terminal())
}
