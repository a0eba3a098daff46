//! A session that polls, during an upgrade in place: it takes no requests while it moves to the next process.

use std::time::Duration;

use bytes::Bytes;
use socketioxide::socket::Sid;
use tokio::time::sleep;

use super::{Ids, Transport};

/// Pause between two looks at whether the client's requests have ended.
const LOOK: Duration = Duration::from_millis(2);

/// Reason why a session takes no requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) enum Rest {
    /// The session leaves this process. Its requests are for the next one.
    Leaving,
    /// The session comes from the process before this one. Its requests wait.
    Arriving,
}

impl Transport {
    /// Id by which requests name the session, if it polls and has no WebSocket on offer.
    pub(crate) fn polls_as(&self) -> Option<Sid> {
        let state = self.lock();
        state.ids.filter(|_| state.websocket.is_none() && !state.offered).map(|ids| ids.secret)
    }

    /// Takes no further request, ends the waiting poll with a noop, and waits for the answer to a post.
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

    /// Names a session of the process before this one. Its requests wait until it may [go on](Self::go_on).
    pub(in crate::client) fn arrive(&self, ids: Ids) {
        self.lock().rest = Some(Rest::Arriving);
        self.name(ids);
    }

    /// Takes requests again.
    pub(crate) fn go_on(&self) {
        self.lock().rest = None;
        self.0.progress.notify_waiters();
    }

    /// Waits until a request can be answered: the session has arrived, and if `is_patient`, it is not leaving either.
    pub(in crate::client) async fn takes_requests(&self, is_patient: bool) {
        self.until(|| self.lock().rest.is_none_or(|rest| rest == Rest::Leaving && !is_patient)).await;
    }

    /// socketioxide's id of the session.
    pub(in crate::client) fn own_id(&self) -> Option<Sid> {
        self.lock().ids.map(|ids| ids.own)
    }

    /// Sets the packets that the next polls get before any others.
    pub(in crate::client) fn keep_for_later(&self, body: Bytes) {
        self.lock().later = body;
    }
}
