//! Pauses a polling session during an upgrade in place: it accepts no requests while it moves to the successor.

use std::time::Duration;

use bytes::Bytes;
use socketioxide::socket::Sid;
use tokio::time::sleep;

use super::{PollingIds, Transport};

/// How often to check whether the client's requests have finished.
const PAUSE_IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum PollingPauseReason {
    /// The session is leaving this process, and the successor will handle its requests.
    Detaching,
    /// The session was inherited from the predecessor, and its requests wait until it is restored.
    Restoring,
}

impl Transport {
    /// The session id in the client's requests, if it is polling and has not offered a WebSocket.
    pub(crate) fn polling_secret(&self) -> Option<Sid> {
        let state = self.lock();
        if state.websocket.is_some() || state.is_websocket_offered {
            return None;
        }
        state.ids.map(|ids| ids.secret)
    }

    /// Stops accepting requests, ends the waiting poll with a noop, and waits for any post in progress to be answered.
    pub(crate) async fn pause_polling(&self) {
        self.lock().pause = Some(PollingPauseReason::Detaching);
        let is_busy = || {
            let state = self.lock();
            !state.ended && (state.is_polling || state.is_posting)
        };
        while is_busy() {
            // Repeated, because a poll that has just begun may not be listening for this yet.
            self.end_poll_with_noop();
            sleep(PAUSE_IDLE_CHECK_INTERVAL).await;
        }
    }

    /// Registers the ids of an inherited session. Its requests wait until it is [resumed](Self::unpause_polling).
    pub(in crate::client) fn register_inherited_ids(&self, ids: PollingIds) {
        self.lock().pause = Some(PollingPauseReason::Restoring);
        self.register_polling_ids(ids);
    }

    pub(crate) fn unpause_polling(&self) {
        self.lock().pause = None;
        self.0.progress.notify_waiters();
    }

    pub(in crate::client) async fn wait_until_restored(&self) {
        self.wait_until(|| self.lock().pause != Some(PollingPauseReason::Restoring)).await;
    }

    pub(in crate::client) async fn wait_until_unpaused(&self) {
        self.wait_until(|| self.lock().pause.is_none()).await;
    }

    pub(in crate::client) fn socketioxide_sid(&self) -> Option<Sid> {
        self.lock().ids.map(|ids| ids.internal)
    }

    /// Sets the packets that the next polls get before any others.
    pub(in crate::client) fn set_poll_backlog(&self, body: Bytes) {
        self.lock().backlog = body;
    }
}
