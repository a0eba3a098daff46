//! Tracks a polling client's requests: its polls, its posts, and the upgrade to a WebSocket.

use bytes::Bytes;
use socketioxide::socket::Sid;

use super::{Transport, TransportState};
use crate::{packet::polling_body, workarounds::preframed_events::BurstQueue};

/// Maximum number of packets in a poll response. python-engineio discards any response that has more.
const POLL_PACKETS_MAX: usize = 16;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::client) enum PollingError {
    Ended,
    /// Another request of the same kind is in progress. Overlapping posts would have no defined order.
    Overlapping,
    /// The transport is now a WebSocket.
    Upgraded,
    /// The session is moving to the new process in an upgrade in place.
    Paused,
}

impl Transport {
    pub(in crate::client) fn begin_websocket_upgrade(&self) -> Result<WebSocketUpgradeGuard, PollingError> {
        let mut state = self.lock();
        state.ensure_polling()?;
        try_mark_request_in_progress(&mut state.is_websocket_offered)?;
        Ok(WebSocketUpgradeGuard(self.clone()))
    }

    pub(in crate::client) fn begin_poll(&self) -> Result<PollGuard, PollingError> {
        let mut state = self.lock();
        state.ensure_polling()?;
        try_mark_request_in_progress(&mut state.is_polling)?;
        state.polls_begun += 1;
        drop(state);
        self.0.progress.notify_waiters();
        Ok(PollGuard { transport: self.clone(), done: false })
    }

    /// The number (from 1) of the poll that gets the next packets: the one in progress, or else the next one.
    pub(crate) fn next_poll_to_respond(&self) -> u64 {
        let state = self.lock();
        if state.is_polling { state.polls_begun } else { state.polls_begun + 1 }
    }

    /// Waits until the poll with this number has begun, the client has a WebSocket, or the transport has ended.
    pub(crate) async fn wait_for_poll(&self, number: u64) {
        let has_begun = || {
            let state = self.lock();
            state.polls_begun >= number || state.websocket.is_some()
        };
        self.wait_until(has_begun).await;
    }

    /// Returns as many packets of `body` as every client library accepts in one poll, and keeps the rest as the
    /// backlog. A client that is about to upgrade gets them all, because it may not poll again.
    pub(in crate::client) fn defer_excess_packets(&self, body: Bytes) -> Bytes {
        let mut state = self.lock();
        if state.is_websocket_offered || state.ended {
            return body;
        }
        let (now, backlog) = polling_body::split_body_after_packets(body, POLL_PACKETS_MAX);
        state.backlog = backlog;
        now
    }

    pub(in crate::client) fn take_backlog(&self) -> Option<Bytes> {
        let backlog = std::mem::take(&mut self.lock().backlog);
        self.0.progress.notify_waiters();
        Some(backlog).filter(|backlog| !backlog.is_empty())
    }

    /// Waits until the client has polled its whole backlog, or the transport has ended.
    pub(in crate::client) async fn wait_for_empty_backlog(&self) {
        self.wait_until(|| self.lock().backlog.is_empty()).await;
    }

    pub fn has_waiting_poll(&self) -> bool {
        self.lock().is_polling
    }

    /// The session id in the client's requests, if another node proxies its WebSocket. That node needs it to drain.
    pub(crate) fn proxied_session_id(&self) -> Option<Sid> {
        let ids = self.lock().ids?;
        self.is_proxied().then_some(ids.secret)
    }

    /// The queue for this client's bursts of preframed events, or `None` while a poll may still get the next packets.
    pub(crate) fn burst_queue(&self) -> Option<&BurstQueue> {
        let state = self.lock();
        (state.websocket.is_some() && !state.is_polling).then(|| &self.0.editor.bursts)
    }

    /// Sets the packet that a waiting poll receives when the transport ends. Meant for a client that caused the end and
    /// will not reconnect automatically. Must be called before the transport ends.
    pub(in crate::client) fn set_final_poll_packet(&self, packet: &'static [u8]) {
        self.lock().final_packet = Some(packet);
    }

    pub(in crate::client) fn final_poll_packet(&self) -> Option<&'static [u8]> {
        self.lock().final_packet
    }

    pub(in crate::client) fn begin_post(&self) -> Result<PollingPostGuard, PollingError> {
        let mut state = self.lock();
        if state.pause.is_some() {
            return Err(PollingError::Paused);
        }
        try_mark_request_in_progress(&mut state.is_posting)?;
        Ok(PollingPostGuard(self.clone()))
    }
}

impl TransportState {
    /// Checks that the session accepts polls and an upgrade to a WebSocket.
    fn ensure_polling(&self) -> Result<(), PollingError> {
        if self.ended {
            Err(PollingError::Ended)
        } else if self.websocket.is_some() {
            Err(PollingError::Upgraded)
        } else if self.pause.is_some() {
            Err(PollingError::Paused)
        } else {
            Ok(())
        }
    }
}

fn try_mark_request_in_progress(is_in_progress: &mut bool) -> Result<(), PollingError> {
    if std::mem::replace(is_in_progress, true) { Err(PollingError::Overlapping) } else { Ok(()) }
}

/// Guards one poll from its arrival until its response body is taken. Dropping it earlier cuts the transport, because
/// the client is gone or has missed packets.
pub(in crate::client) struct PollGuard {
    transport: Transport,
    done: bool,
}

impl PollGuard {
    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    /// Marks the poll as done, so that another may begin.
    pub fn done(&mut self) {
        if !std::mem::replace(&mut self.done, true) {
            self.transport.lock().is_polling = false;
        }
    }
}

impl Drop for PollGuard {
    fn drop(&mut self) {
        if !self.done {
            self.transport.cut();
        }
    }
}

/// Marks a post as in progress, until it is answered or its client is gone.
pub(in crate::client) struct PollingPostGuard(Transport);

impl Drop for PollingPostGuard {
    fn drop(&mut self) {
        self.0.lock().is_posting = false;
    }
}

/// Marks a WebSocket as offered. Another upgrade can begin once this is dropped.
pub(in crate::client) struct WebSocketUpgradeGuard(Transport);

impl Drop for WebSocketUpgradeGuard {
    fn drop(&mut self) {
        self.0.lock().is_websocket_offered = false;
    }
}
