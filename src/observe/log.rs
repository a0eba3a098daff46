//! Sets up the filter and format of a node's log.

use std::io::{self, IsTerminal};

use tracing::{Dispatch, Level, Metadata, dispatcher};
use tracing_subscriber::{EnvFilter, filter::filter_fn, fmt::MakeWriter, layer::SubscriberExt};

use crate::config::{Log, LogFormat};

/// Libraries that log whole packets, including tokens and private session ids, at debug or trace level.
const PACKET_LOGGING_CRATES: [&str; 5] = ["engineioxide", "socketioxide", "tungstenite", "tokio_tungstenite", "hyper"];

/// Builds a subscriber that writes the log to `writer`.
///
/// # Errors
/// If `log.filter` is invalid.
pub fn build_log_subscriber(
    config: &Log,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<Dispatch, String> {
    // The store's directives hide lines that the store reports itself. A directive for the same target in `log.filter`
    // overrides them.
    let filter = EnvFilter::try_new(format!("{},{}", moim_raft::TRACE_FILTER, config.filter))
        .map_err(|error| format!("log.filter \"{}\": {error}", config.filter))?;
    let hide_secrets = filter_fn(|line| !log_line_may_hold_secrets(line));
    // Ignore failed writes, because reporting them would panic if stderr is closed.
    let log = tracing_subscriber::fmt().log_internal_errors(false);
    let log = log.with_env_filter(filter).with_writer(writer).with_ansi(io::stderr().is_terminal());
    Ok(match config.format {
        LogFormat::Text => log.finish().with(hide_secrets).into(),
        LogFormat::Json => log.json().finish().with(hide_secrets).into(),
    })
}

/// Installs the global subscriber, unless the application has set one or `log.filter` is `off`.
///
/// # Errors
/// See [`build_log_subscriber`].
pub(crate) fn init_default_subscriber(
    config: &Log,
    writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static,
) -> Result<(), String> {
    if config.filter != "off" && !dispatcher::has_been_set() {
        // An error means that another server in this process won the race.
        _ = dispatcher::set_global_default(build_log_subscriber(config, writer)?);
    }
    Ok(())
}

/// True for a log line or span that may hold secrets. It is dropped regardless of `log.filter`.
fn log_line_may_hold_secrets(line: &Metadata<'_>) -> bool {
    *line.level() > Level::WARN && PACKET_LOGGING_CRATES.iter().any(|library| line.target().starts_with(library))
}
