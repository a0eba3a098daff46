//! Lets a worker check a handshake before the node responds to it. That worker then gets the client, because its
//! middleware has prepared the request.

use std::time::{Duration, Instant};

use moim_raft::command::WorkerId;
use tokio::sync::oneshot;

use super::Router;
use crate::{
    client::engineio::handshake_check::{HandshakeRefusal, HandshakeTicket},
    workers::{
        frame::encode_frame,
        link::PendingHandshake,
        message::{NodeMessage, RequestId},
        status::WorkerPhase,
    },
};

/// How long a handshake stays reserved for its worker. This matches Socket.IO's default `connectTimeout`.
const HANDSHAKE_TTL: Duration = Duration::from_secs(45);
/// Handshakes beyond this number per worker are checked at their CONNECT.
const PENDING_HANDSHAKES_MAX: usize = 10_000;

impl Router {
    /// Asks a worker to check a handshake, or returns `None` if none can right now. The channel yields a refusal, or
    /// closes if there is none.
    pub fn request_handshake_check(
        &mut self,
        request: impl FnOnce() -> String,
    ) -> Option<(HandshakeTicket, oneshot::Receiver<HandshakeRefusal>)> {
        let worker = self.least_loaded_worker()?;
        let link = self.tables.links.get(&worker)?;
        let is_busy = link.is_congested() || link.handshakes.len() >= PENDING_HANDSHAKES_MAX;
        if !link.checks_handshakes || is_busy || self.is_pausing {
            return None;
        }
        let id = self.tables.next_id();
        let (sender, refusal) = oneshot::channel();
        self.with_link(worker, |link| {
            link.send_frame(&encode_frame(&NodeMessage::CheckHandshake { id }, &request().into()));
            link.handshakes.insert(id, PendingHandshake { since: Instant::now(), refusal: Some(sender) });
        });
        Some((HandshakeTicket(id), refusal))
    }

    pub(super) fn finish_handshake_check(
        &mut self,
        worker: WorkerId,
        id: RequestId,
        refusal: Option<HandshakeRefusal>,
    ) {
        self.with_link(worker, |link| {
            // An accepted handshake only loses its sender. Its entry stays until the ticket is redeemed or expires.
            let sender = link.handshakes.get_mut(&id).and_then(|handshake| handshake.refusal.take());
            if let (Some(sender), Some(refusal)) = (sender, refusal) {
                link.handshakes.remove(&id);
                _ = sender.send(refusal);
            }
        });
    }

    /// Returns the worker that checked the handshake, if it still takes clients.
    pub(super) fn redeem_ticket(&mut self, HandshakeTicket(id): HandshakeTicket) -> Option<WorkerId> {
        let link = self.tables.links.values_mut().find(|link| link.handshakes.contains_key(&id))?;
        link.handshakes.remove(&id);
        (link.current_phase() == WorkerPhase::Ready).then_some(link.hello.worker)
    }

    pub(super) fn expire_handshakes(&mut self) {
        for link in self.tables.links.values_mut() {
            link.handshakes.retain(|_, handshake| handshake.since.elapsed() < HANDSHAKE_TTL);
        }
    }
}
