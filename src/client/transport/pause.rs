//! Pauses a polling session during an upgrade in place: it accepts no requests while it moves to the successor.

use std::time::Duration;

use bytes::Bytes;
use socketioxide::socket::Sid;
use tokio::time::sleep;

use super::{Ids, Transport};

/// Interval between two checks of whether the client's requests have ended.
const LOOK: Duration = Duration::from_millis(2);

/// Reason why a session accepts no requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Rest {
    /// The session leaves this process. Its requests are for the successor.
    Leaving,
    /// The session is inherited from the predecessor. Its requests wait.
    Arriving,
}

impl Transport {
    /// Id by which requests name the session, if it polls and has no WebSocket on offer.
    pub(crate) fn polls_as(&self) -> Option<Sid> {
        let state = self.lock();
        state.ids.filter(|_| state.websocket.is_none() && !state.offered).map(|ids| ids.secret)
    }

    /// Accepts no further request, ends the waiting poll with a noop, and waits until a post in progress has its
    /// response.
    pub(crate) async fn rest(&self) {
        self.lock().rest = Some(Rest::Leaving);
        let is_busy = || {
            let state = self.lock();
            !state.ended && (state.polled || state.posted)
        };
        while is_busy() {
            // Repeated, because a poll that has just begun may not wait for this yet.
            self.release();
            sleep(LOOK).await;
        }
    }

    /// Registers the ids of an inherited session. Its requests wait until it is [resumed](Self::resume).
    pub(in crate::client) fn arrive(&self, ids: Ids) {
        self.lock().rest = Some(Rest::Arriving);
        self.name(ids);
    }

    /// Accepts requests again.
    pub(crate) fn go_on(&self) {
        self.lock().rest = None;
        self.0.progress.notify_waiters();
    }

    /// Waits while the session is being restored. If `until_resumed` is true, also waits while it is detaching.
    pub(in crate::client) async fn takes_requests(&self, is_patient: bool) {
        self.until(|| self.lock().rest.is_none_or(|rest| rest == Rest::Leaving && !is_patient)).await;
    }

    /// socketioxide's internal id of the session.
    pub(in crate::client) fn own_id(&self) -> Option<Sid> {
        self.lock().ids.map(|ids| ids.own)
    }

    /// Sets the packets that the next polls get before any others.
    pub(in crate::client) fn keep_for_later(&self, body: Bytes) {
        self.lock().later = body;
    }
}
