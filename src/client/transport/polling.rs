//! State of a polling client's requests: its polls, its posts, and the upgrade to a WebSocket.

use bytes::Bytes;
use socketioxide::socket::Sid;

use super::{Transport, TransportState};
use crate::{packet::body, workarounds::burst::Bursts};

/// Largest number of packets in the response to one poll. python-engineio accepts no more, and discards a longer
/// response as a whole.
const PACKETS_MAX: usize = 16;

/// Reason why a poll, a post or an upgrade is not accepted.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::client) enum NotNow {
    /// The transport has ended.
    Unknown,
    /// Another request of the same kind is in progress. The order of two overlapping posts is unknown.
    Second,
    /// The transport is a WebSocket by now.
    Upgraded,
    /// The session is moving to the successor.
    Resting,
}

impl Transport {
    /// Begins an upgrade.
    pub(in crate::client) fn offer(&self) -> Result<Offer, NotNow> {
        let mut state = self.lock();
        state.still_polls()?;
        begin(&mut state.offered).map(|()| Offer(self.clone()))
    }

    /// Begins a poll.
    pub(in crate::client) fn begin_poll(&self) -> Result<PollTurn, NotNow> {
        let mut state = self.lock();
        state.still_polls()?;
        begin(&mut state.polled).map(|()| PollTurn { transport: self.clone(), done: false })
    }

    /// Returns as many packets of `body` as every client can read in one poll, and keeps the others as the backlog for
    /// the next poll. A client that is about to upgrade gets all of them, because it may not poll again.
    pub(in crate::client) fn share(&self, body: Bytes) -> Bytes {
        let mut state = self.lock();
        if state.offered || state.ended {
            return body;
        }
        let (now, later) = body::split(body, PACKETS_MAX);
        state.later = later;
        now
    }

    /// Takes the backlog: the packets that are left from the last poll.
    pub(in crate::client) fn take_later(&self) -> Option<Bytes> {
        let later = std::mem::take(&mut self.lock().later);
        self.0.progress.notify_waiters();
        Some(later).filter(|later| !later.is_empty())
    }

    /// Waits until the client has polled its whole backlog, or the transport has ended.
    pub(in crate::client) async fn has_polled_all(&self) {
        self.until(|| self.lock().later.is_empty()).await;
    }

    /// True if a poll is waiting for its response.
    pub fn is_polled(&self) -> bool {
        self.lock().polled
    }

    /// Id by which requests name the session, if another node proxies its WebSocket. That node needs it when it stops.
    pub(crate) fn relayed_as(&self) -> Option<Sid> {
        self.lock().ids.filter(|_| self.is_relayed()).map(|ids| ids.secret)
    }

    /// Storage for this client's bursts. `None` as long as a poll may get the next packets.
    pub(crate) fn bursts(&self) -> Option<&Bursts> {
        let state = self.lock();
        (state.websocket.is_some() && !state.polled).then(|| &self.0.editor.bursts)
    }

    /// Sets the packet that ends a waiting poll when the transport ends. Meant for a client that has caused the end
    /// itself, and will not reconnect by itself. Must be called before the transport has ended.
    pub(in crate::client) fn part_with(&self, word: &'static [u8]) {
        self.lock().last_word = Some(word);
    }

    /// See [`set_final_packet`](Self::set_final_packet).
    pub(in crate::client) fn last_word(&self) -> Option<&'static [u8]> {
        self.lock().last_word
    }

    /// Begins to read a post.
    pub(in crate::client) fn begin_post(&self) -> Result<OpenPost, NotNow> {
        let mut state = self.lock();
        if state.rest.is_some() {
            return Err(NotNow::Resting);
        }
        begin(&mut state.posted).map(|()| OpenPost(self.clone()))
    }
}

impl TransportState {
    /// Checks that the session accepts polls and an upgrade to a WebSocket.
    fn still_polls(&self) -> Result<(), NotNow> {
        match () {
            () if self.ended => Err(NotNow::Unknown),
            () if self.websocket.is_some() => Err(NotNow::Upgraded),
            () if self.rest.is_some() => Err(NotNow::Resting),
            () => Ok(()),
        }
    }
}

/// Marks a request as in progress, unless another one of its kind is.
fn begin(is_in_progress: &mut bool) -> Result<(), NotNow> {
    if std::mem::replace(is_in_progress, true) { Err(NotNow::Second) } else { Ok(()) }
}

/// Guard of one poll, from its arrival until the body of the response was taken. The transport is cut if this is
/// dropped earlier, because the client has gone or has missed packets.
pub(in crate::client) struct PollTurn {
    transport: Transport,
    done: bool,
}

impl PollTurn {
    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Marks the poll as done. Another one may begin.
    pub fn done(&mut self) {
        if !std::mem::replace(&mut self.done, true) {
            self.transport.lock().polled = false;
        }
    }
}

impl Drop for PollTurn {
    fn drop(&mut self) {
        if !self.done {
            self.transport.cut();
        }
    }
}

/// Guard of a post in progress. Dropped when the post has its response or its client has gone.
pub(in crate::client) struct OpenPost(Transport);

impl Drop for OpenPost {
    fn drop(&mut self) {
        self.0.lock().posted = false;
    }
}

/// Guard of an upgrade to a WebSocket that the client has not chosen yet. Another upgrade can begin after this is
/// dropped.
pub(in crate::client) struct Offer(Transport);

impl Drop for Offer {
    fn drop(&mut self) {
        self.0.lock().offered = false;
    }
}
