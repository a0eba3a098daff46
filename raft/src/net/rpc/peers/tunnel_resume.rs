//! After an upgrade in place, resumes the tunnels (byte streams to other nodes) that the previous process
//! [parked](crate::net::transport::tunnel::upgrade_in_place) by closing only their TLS connections.
//!
//! Handshakes for thousands of tunnels take seconds, but most tunnels are idle. A tunnel therefore waits in each of
//! these queues that it qualifies for, and reconnects when the first of them gives it a permit:
//!
//! | queue | tunnels |
//! | --- | --- |
//! | requests | the node that opened the tunnel has bytes to send, so its client waits for a response |
//! | responses | the node that accepted the tunnel has bytes to send |
//! | idle | all, once the caller has finished its own urgent work |
//!
//! Each other node reports which tunnels have bytes to send on its side. The order affects only latency.

use std::{collections::HashMap, future::pending};

use futures_util::{
    FutureExt, StreamExt,
    future::{join, join_all},
    stream::FuturesUnordered,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{AcquireError, Semaphore, SemaphorePermit},
    time::timeout,
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::Peers;
use crate::{
    error::{Error, Result},
    net::{
        connect::dial::dial,
        protocol::hello::Lane,
        transport::{
            stream::PeerStream,
            tunnel::upgrade_in_place::{ParkedStream, TRAFFIC_REPORT_ID, TUNNEL_RESUME_TIMEOUT, TunnelId},
        },
    },
    raft::NodeId,
};

/// How many tunnels each queue reconnects concurrently.
const REQUEST_RESUMES_MAX: usize = 16;
const RESPONSE_RESUMES_MAX: usize = 8;
const IDLE_RESUMES_MAX: usize = 32;

struct ResumeQueues {
    requests: Semaphore,
    responses: Semaphore,
    idle: Semaphore,
}

impl ResumeQueues {
    #[expect(clippy::disallowed_methods, reason = "only the inherited tunnels wait for a permit")]
    fn new() -> Self {
        Self {
            requests: Semaphore::new(REQUEST_RESUMES_MAX),
            responses: Semaphore::new(RESPONSE_RESUMES_MAX),
            idle: Semaphore::new(0), // `resume_tunnels` adds the permits at `idle_start`.
        }
    }

    /// Waits for a permit from any queue. Each argument completes when the tunnel qualifies for that queue.
    async fn acquire(
        &self,
        has_request: impl Future,
        has_response: impl Future,
    ) -> Result<SemaphorePermit<'_>, AcquireError> {
        tokio::select! {
            biased;
            permit = async { has_request.await; self.requests.acquire().await } => permit,
            permit = async { has_response.await; self.responses.acquire().await } => permit,
            permit = self.idle.acquire() => permit,
        }
    }
}

/// A latch that is set once the other node reports that it has bytes to send through a tunnel.
#[derive(Default)]
struct RemoteTraffic(CancellationToken);

impl RemoteTraffic {
    fn set(&self) {
        self.0.cancel();
    }

    fn wait(&self) -> WaitForCancellationFuture<'_> {
        self.0.cancelled()
    }
}

impl Peers {
    /// Reconnects these tunnels to the nodes at `addresses`. `is_outbound` is true for a tunnel that this node opened.
    /// Idle tunnels wait for `idle_start`. Returns an error for each tunnel that is lost.
    pub(crate) async fn resume_tunnels(
        &self,
        tunnels: Vec<ParkedStream>,
        is_outbound: impl Fn(&TunnelId) -> bool,
        idle_start: impl Future<Output = ()>,
        addresses: &HashMap<NodeId, String>,
    ) -> Vec<Error> {
        let queues = ResumeQueues::new();
        let remote_traffic: HashMap<_, _> =
            tunnels.iter().map(|tunnel| (tunnel.id, RemoteTraffic::default())).collect();
        let nodes_with_tunnels =
            addresses.iter().filter(|(node, _)| tunnels.iter().any(|tunnel| tunnel.node == **node));
        let read_reports =
            join_all(nodes_with_tunnels.map(|(node, addr)| self.read_traffic_report(*node, addr, &remote_traffic)));

        let resume = async |tunnel: ParkedStream| {
            let addr = addresses.get(&tunnel.node).ok_or_else(|| Error::unavailable("its node is not a member"))?;
            let has_bytes_here = tunnel.end.readable();
            let has_bytes_there = remote_traffic[&tunnel.id].wait();
            let _permit = if is_outbound(&tunnel.id) {
                queues.acquire(has_bytes_here, has_bytes_there).await
            } else {
                queues.acquire(has_bytes_there, has_bytes_here).await
            };
            // Boxed, so that a tunnel needs little memory while it waits.
            Box::pin(self.resume_tunnel(tunnel, addr)).await
        };

        let results: FuturesUnordered<_> = tunnels.into_iter().map(resume).collect();
        let open_idle_queue = idle_start.map(|()| queues.idle.add_permits(IDLE_RESUMES_MAX));
        // If a report fails, that node's tunnels only lose their priority.
        let drive_reports_and_idle_queue = join(read_reports, open_idle_queue).then(|_| pending());
        tokio::select! {
            biased;
            never = drive_reports_and_idle_queue => never,
            errors = results.filter_map(|result| std::future::ready(result.err())).collect() => errors,
        }
    }

    /// Reconnects one tunnel. If its node is unreachable or has closed the tunnel, it closes here too.
    async fn resume_tunnel(&self, ParkedStream { id, node, end }: ParkedStream, addr: &str) -> Result<()> {
        let mut there = self.dial_resume(node, addr, &id).await?;
        let ack = timeout(TUNNEL_RESUME_TIMEOUT, there.read_u8()).await.map_err(Error::unavailable)?;
        ack.map_err(Error::unavailable)?;
        self.spawn_tunnel(node, id, there, end);
        Ok(())
    }

    /// Sets the latch of each tunnel that `node` reports. Returns only on error.
    async fn read_traffic_report(
        &self,
        node: NodeId,
        addr: &str,
        remote_traffic: &HashMap<TunnelId, RemoteTraffic>,
    ) -> Result<()> {
        let mut report = self.dial_resume(node, addr, &TRAFFIC_REPORT_ID).await?;
        let mut id = TunnelId::default();
        loop {
            report.read_exact(&mut id).await.map_err(Error::unavailable)?;
            if let Some(traffic) = remote_traffic.get(&id) {
                traffic.set();
            }
        }
    }

    async fn dial_resume(&self, node: NodeId, addr: &str, id: &TunnelId) -> Result<PeerStream> {
        let (mut there, _) = dial(&self.local, addr, Lane::Resume, Some(node)).await?;
        there.write_all(id).await.map_err(Error::unavailable)?;
        there.flush().await.map_err(Error::unavailable)?;
        Ok(there)
    }
}
