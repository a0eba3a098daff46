//! Pipelined replication: an append to a distant follower is sent without waiting for the responses to earlier ones.
//! A follower is *distant* if a round trip to it takes at least a millisecond.
//!
//! Invariants:
//! - The first append is sent alone, because it finds out which entries the follower has.
//! - All appends use one connection, and their responses are reported in order. The first failure ends the pipeline.
//!   openraft then starts a new one after the last acknowledged entry.
//! - An append's timeout starts when it becomes the oldest in flight, so waiting behind others does not count.
//! - Nothing is sent while a response is overdue. Each append renews the leader's lease, so a leader that can send but
//!   not receive would delay the election of its successor.
//! - A commit index travels with the next entries. If there are none, it is sent alone and needs no response: the next
//!   append or heartbeat repeats it.

use std::{collections::VecDeque, sync::Arc};

use futures_util::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream,
};
use openraft::{
    errors::RPCError,
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::time::{Instant, sleep_until};

use super::{APPEND_REQUEST_TIMEOUT, PeerClient, SentAppend, network_error};
use crate::{
    codec,
    error::Result,
    level,
    net::{
        protocol::raft_rpc::{RaftRequest, RaftResponse},
        rpc::link::Link,
    },
    raft::TypeConfig,
};

/// Most appends in flight to one follower. Further entries accumulate for the next append.
const APPENDS_IN_FLIGHT_MAX: usize = 128;
/// Bounds the memory that appends take up on a follower with a slow disk.
const APPEND_BYTES_IN_FLIGHT_MAX: usize = 1 << 20;

pub(super) type AppendOutcome = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Whether another append may be sent now.
enum SendWindow {
    Open,
    OpenUntil(Instant),
    Closed,
}

struct InFlightAppend {
    sent: SentAppend,
    response: BoxFuture<'static, Result<RaftResponse>>,
}

pub(super) struct AppendPipeline<'c, S> {
    client: &'c mut PeerClient,
    /// openraft's requests; `None` once they have ended, or the size limit has truncated an append.
    requests: Option<S>,
    option: RPCOption,
    /// The connection that the last `send_alone` left open. Without one, the next append is sent alone too.
    link: Option<Arc<Link>>,
    in_flight: VecDeque<InFlightAppend>,
    /// Cached once true, because the level never falls.
    cluster_supports_pipelining: bool,
}

impl<'c, S> AppendPipeline<'c, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin,
{
    pub fn new(client: &'c mut PeerClient, requests: S, option: RPCOption) -> Self {
        Self {
            client,
            requests: Some(requests),
            option,
            link: None,
            in_flight: VecDeque::new(),
            cluster_supports_pipelining: false,
        }
    }

    pub fn into_outcomes(self) -> impl Stream<Item = AppendOutcome> {
        stream::unfold(Some(self), |pipeline| async {
            let mut pipeline = pipeline?;
            let (sent, response) = pipeline.send_until_next_response().await?;
            let outcome = pipeline.client.handle_append_response(&sent, response);
            let is_fully_acked = matches!(outcome, Ok(Ok(matched)) if matched == sent.last);
            // If the size limit left entries out, openraft's next request would leave a gap.
            let continues = is_fully_acked && !sent.is_truncated;
            Some((outcome, continues.then_some(pipeline)))
        })
    }

    /// Sends requests as they come, until the oldest in flight gets its response. `None` if no request is left.
    async fn send_until_next_response(&mut self) -> Option<(SentAppend, Result<RaftResponse, RPCError<TypeConfig>>)> {
        let Some(link) = self.link.clone() else {
            let rpc = self.requests.as_mut()?.next().await?;
            return Some(self.send_alone(rpc).await);
        };
        loop {
            let (sendable_requests, window_end) = match self.send_window() {
                SendWindow::Open => (self.requests.as_mut(), None),
                SendWindow::OpenUntil(end) => (self.requests.as_mut(), Some(end)),
                SendWindow::Closed => (None, None),
            };
            // Each of these futures yields `None` at once if its input is `None`, which disables its branch below.
            let oldest_response = OptionFuture::from(self.in_flight.front_mut().map(|oldest| &mut oldest.response));
            let window_closes = OptionFuture::from(window_end.map(sleep_until));
            let next_request = OptionFuture::from(sendable_requests.map(|requests| requests.next()));
            tokio::select! {
                biased;
                Some(response) = oldest_response => {
                    return Some((self.in_flight.pop_front()?.sent, response.map_err(network_error)));
                }
                // The next iteration finds the window closed.
                Some(()) = window_closes => {}
                Some(rpc) = next_request => match rpc {
                    None => self.requests = None,
                    // The follower closes idle connections. That is not a failure, so reconnect.
                    Some(rpc) if link.is_closed() && self.in_flight.is_empty() => return Some(self.send_alone(rpc).await),
                    Some(rpc) => self.send_without_waiting(&link, rpc),
                },
                else => return None,
            }
        }
    }

    fn send_window(&mut self) -> SendWindow {
        let Some(oldest) = self.in_flight.front() else { return SendWindow::Open };
        let PeerClient { local, target, append_grace, .. } = &self.client;
        // A follower that is not distant gets one append at a time.
        let Some(round_trip) = local.round_trips.to_distant(*target) else { return SendWindow::Closed };
        let overdue_at = oldest.sent.at + round_trip + *append_grace;
        self.cluster_supports_pipelining =
            self.cluster_supports_pipelining || local.cluster_supports(level::PIPELINING);
        let bytes: usize = self.in_flight.iter().map(|append| append.sent.payload_bytes).sum();
        let has_capacity = self.in_flight.len() < APPENDS_IN_FLIGHT_MAX && bytes < APPEND_BYTES_IN_FLIGHT_MAX;
        if self.cluster_supports_pipelining && has_capacity && Instant::now() < overdue_at {
            SendWindow::OpenUntil(overdue_at)
        } else {
            SendWindow::Closed
        }
    }

    /// Connects if necessary, sends one append and waits for its response.
    async fn send_alone(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> (SentAppend, Result<RaftResponse, RPCError<TypeConfig>>) {
        let (sent, request) = self.client.prepare_append(rpc);
        let response = self.client.request(&request, &self.option).await;
        self.link = self.client.append_link.open_link();
        (sent, response)
    }

    fn send_without_waiting(&mut self, link: &Link, rpc: AppendEntriesRequest<TypeConfig>) {
        let is_only_commit_index = rpc.entries.is_empty();
        if is_only_commit_index {
            if let Ok(body) = codec::body(&RaftRequest::from(&rpc)) {
                _ = link.try_send_one_way(body.into());
            }
            return;
        }
        let (sent, request) = self.client.prepare_append(rpc);
        if sent.is_truncated {
            self.requests = None; // The next request would leave a gap.
        }
        let pending = codec::body(&request).and_then(|body| link.try_request(body.into()));
        // The timeout starts at this future's first poll, which happens once the append is the oldest in flight.
        let response = async { codec::from_body(&pending?.wait(APPEND_REQUEST_TIMEOUT).await?) }.boxed();
        self.in_flight.push_back(InFlightAppend { sent, response });
    }
}
