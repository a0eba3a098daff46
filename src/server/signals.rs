//! Turns the signals that stop a server into futures.

use std::io;

use futures_util::future::BoxFuture;
use tokio::signal::unix::{SignalKind, signal};

/// The shutdown signals.
pub struct Signals {
    /// Completes on the first SIGTERM or SIGINT (Ctrl-C).
    pub stop: BoxFuture<'static, ()>,
    /// Completes on the second SIGINT, from a user who does not want to wait for the clients to move.
    pub hurry: BoxFuture<'static, ()>,
}

impl Signals {
    /// Installs the handlers immediately, so that a signal during startup is not lost. SIGHUP does not stop the server,
    /// because closing a terminal sends it. An operator may send it to reload the cluster's secrets.
    ///
    /// # Errors
    /// If a signal handler cannot be installed.
    pub fn catch() -> io::Result<Self> {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt_for_stop = signal(SignalKind::interrupt())?;
        let hangup = signal(SignalKind::hangup())?;
        let mut interrupt_for_hurry = signal(SignalKind::interrupt())?;
        let stop = async move {
            // SIGHUP does not kill the process as long as this listener exists.
            let _hangup = hangup;
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt_for_stop.recv() => {}
            }
        };
        let hurry = async move {
            interrupt_for_hurry.recv().await;
            interrupt_for_hurry.recv().await;
        };
        Ok(Self { stop: Box::pin(stop), hurry: Box::pin(hurry) })
    }
}
