//! Sets up a node's logging to standard error.
//!
//! Logging must never block or fail the node, even if the disk is full, `| tee` has exited or a reader has stalled. A
//! dedicated thread therefore does the writing, and drops any line that it cannot write.

use std::{
    io::{self, Write},
    panic,
};

use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::util::SubscriberInitExt;

use super::CliError;
use crate::{
    config::{Log, LogFormat},
    observe::log::build_log_subscriber,
};

/// Lines beyond this are dropped.
const BUFFERED_LOG_LINES_MAX: usize = 16_384;

/// Starts logging. Dropping the guard flushes buffered lines, for at most a second.
pub fn start_logging(config: &Log) -> Result<WorkerGuard, CliError> {
    let (writer, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(BUFFERED_LOG_LINES_MAX)
        .thread_name("log writer")
        .finish(InfallibleWriter(io::stderr()));
    let started = build_log_subscriber(config, writer).map_err(CliError::Usage)?.try_init();
    // An error means that logging was already started.
    if started.is_ok() && config.format == LogFormat::Json {
        install_panic_logger();
    }
    Ok(guard)
}

/// Logs panics as one structured line, instead of several lines of plain text.
fn install_panic_logger() {
    panic::set_hook(Box::new(|panic| tracing::error!("{panic}")));
}

/// If the format is JSON, logs why the node exited as its last line. This works even if logging has not started yet.
pub fn log_final_error(failure: CliError, format: LogFormat) -> CliError {
    if format == LogFormat::Text {
        return failure;
    }
    let _log = start_logging(&Log { filter: "error".to_owned(), format });
    tracing::error!("{failure}");
    CliError::Reported(failure.exit_code())
}

/// A writer that ignores all errors.
struct InfallibleWriter<W>(W);

impl<W: Write> Write for InfallibleWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        _ = self.0.write_all(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        _ = self.0.flush();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct CapturedLogWriter(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedLogWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_panic_is_one_line_of_json() {
        let memory = CapturedLogWriter::default();
        let writer = memory.clone();
        let log = tracing_subscriber::fmt().json().with_writer(move || writer.clone()).finish();
        install_panic_logger();
        let panicked = tracing::subscriber::with_default(log, || panic::catch_unwind(|| panic!("over\nand out")));
        _ = panic::take_hook();
        assert!(panicked.is_err());
        let line: serde_json::Value = serde_json::from_slice(&memory.0.lock()).expect("one line of JSON");
        assert!(line["fields"]["message"].as_str().is_some_and(|text| text.ends_with("over\nand out")), "{line}");
    }
}
