//! Sends notifications to systemd if it supervises this process, and does nothing otherwise.

use std::time::Duration;

use moim_raft::{Error, Result};
use sd_notify::NotifyState;
use tokio::time::{interval, timeout};
use tokio_util::task::AbortOnDropHandle;

const SYSTEMD_EXTEND_INTERVAL: Duration = Duration::from_secs(2);
const SYSTEMD_EXTEND_TIMEOUT_USEC: u32 = 60_000_000;

/// Reports a state, if the unit has `Type=notify`. The node counts as up once its ports are open; balancers check
/// separately whether it has joined its cluster.
pub fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!("systemd could not be notified of this node's state: {error}");
    }
}

/// Waits for the data directory to open while extending systemd's start timeout, because a large directory may take
/// longer than `TimeoutStartSec`.
pub async fn extend_systemd_timeout_while<T: Send + 'static>(
    opening: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let mut opening = AbortOnDropHandle::new(tokio::spawn(opening));
    loop {
        match timeout(SYSTEMD_EXTEND_INTERVAL, &mut opening).await {
            Ok(opened) => return opened.map_err(Error::fatal)?,
            Err(_) => notify_systemd(NotifyState::ExtendTimeoutUsec(SYSTEMD_EXTEND_TIMEOUT_USEC)),
        }
    }
}

/// Sends heartbeats to systemd's watchdog, if the unit has `WatchdogSec`. Never returns.
pub async fn feed_systemd_watchdog() {
    let Some(watchdog_timeout) = sd_notify::watchdog_enabled() else { return std::future::pending().await };
    let mut ticker = interval(watchdog_timeout / 3);
    loop {
        ticker.tick().await;
        notify_systemd(NotifyState::Watchdog);
    }
}
