//! Signals that end a server.

use std::io;

use futures_util::future::BoxFuture;
use tokio::signal::unix::{SignalKind, signal};

/// Signals of the operating system, as futures.
pub struct Signals {
    /// Completes at the first SIGTERM or SIGINT (Ctrl-C).
    pub stop: BoxFuture<'static, ()>,
    /// Completes at the second SIGINT, for somebody who does not want to wait for the clients to move.
    pub hurry: BoxFuture<'static, ()>,
}

impl Signals {
    /// Catches the signals from now on, so that one during the start is not lost. SIGHUP does not end the server,
    /// because a closed terminal sends it. An operator may send it to reload the cluster's secrets at once.
    ///
    /// # Errors
    /// If the operating system does not allow it.
    pub fn catch() -> io::Result<Self> {
        let mut term = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let hangup = signal(SignalKind::hangup())?;
        let mut interrupts = signal(SignalKind::interrupt())?;
        let stop = async move {
            // SIGHUP does not end the process as long as this listener exists.
            let _hangup = hangup;
            tokio::select! {
                _ = term.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        let hurry = async move {
            interrupts.recv().await;
            interrupts.recv().await;
        };
        Ok(Self { stop: Box::pin(stop), hurry: Box::pin(hurry) })
    }
}
