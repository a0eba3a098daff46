//! A shared link that is dialed when it is first needed, and again after it closes.
//!
//! Invariant: dialing continues when the caller stops waiting. Many requests time out in a fraction of a second, and a
//! handshake over a slow path takes longer. If each request started a new handshake, none would ever finish.

use std::{sync::Arc, time::Duration};

use tokio::{sync::Mutex, task::JoinSet, time::timeout};

use super::link::Link;
use crate::{
    error::{Error, Result},
    net::{connect::dial::dial, local::LocalNode, protocol::hello::Lane},
    raft::NodeId,
};

/// One connection to one node on one lane, shared by all requesters. Dropping it closes it and stops dialing.
#[derive(Default)]
pub(crate) struct OnDemandLink(Mutex<OnDemandLinkState>);

#[derive(Default)]
struct OnDemandLinkState {
    link: Option<Arc<Link>>,
    dialing: JoinSet<Result<Link>>,
}

impl OnDemandLink {
    /// The link, if it is open and nobody is dialing a new one.
    pub fn open_link(&self) -> Option<Arc<Link>> {
        self.0.try_lock().ok()?.link.clone().filter(|link| !link.is_closed())
    }

    /// Returns the open link, or dials one for at most `within`. `target` is `None` if any node may respond.
    ///
    /// # Errors
    /// `Unavailable` on a timeout (dialing continues) or if the other side is unreachable. `Refused` when the wrong
    /// node responds.
    pub async fn get_or_dial(
        &self,
        local: &Arc<LocalNode>,
        addr: &str,
        lane: Lane,
        target: Option<NodeId>,
        within: Duration,
    ) -> Result<Arc<Link>> {
        let link = async { self.0.lock().await.get_or_dial(local, addr, lane, target).await };
        let timed_out = |_| Error::unavailable(format!("{addr} does not answer within {within:?}"));
        timeout(within, link).await.map_err(timed_out)?
    }
}

impl OnDemandLinkState {
    async fn get_or_dial(
        &mut self,
        local: &Arc<LocalNode>,
        addr: &str,
        lane: Lane,
        target: Option<NodeId>,
    ) -> Result<Arc<Link>> {
        // Pick up a dial that finished after its caller stopped waiting.
        if let Some(Ok(Ok(link))) = self.dialing.try_join_next() {
            self.link = Some(Arc::new(link));
        }
        if let Some(link) = &self.link {
            if !link.is_closed() {
                return Ok(Arc::clone(link));
            }
            // If the other side has just ended the link, its node may have died. Raft's links are always in use, so
            // their end is noticed at once. A call link may have ended long ago, which proves nothing.
            if let Some(node) = target
                && lane != Lane::Call
                && link.was_ended()
            {
                local.record_peer_disconnect(node);
            }
            self.link = None;
        }
        if self.dialing.is_empty() {
            let runtime = local.runtimes.store_runtime();
            let local = Arc::clone(local);
            let addr = addr.to_owned();
            let task = async move { dial(&local, &addr, lane, target).await.map(|(stream, _)| Link::new(stream)) };
            self.dialing.spawn_on(task, &runtime);
        }
        match self.dialing.join_next().await {
            Some(Ok(dialed)) => Ok(Arc::clone(self.link.insert(Arc::new(dialed?)))),
            _ => Err(Error::unavailable(format!("dialing {addr} was abandoned"))),
        }
    }
}
