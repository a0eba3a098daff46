//! A draining node releases the clients that it proxies. The nodes of their sessions close them as in a drain.

use std::iter;

use axum::body::Body;
use futures_util::stream::{self, StreamExt};
use http::{Method, Response};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Carries, PassingRequest, Relay};
use crate::client::{Transport, transport::connection::CLOSE_TIMEOUT};

/// Largest number of proxied polls that a draining node releases at the same time.
const RELEASES: usize = 16;

impl Relay {
    /// Releases everything that this node proxies, because this node is draining. Polls end with a noop, and the
    /// clients poll again through another node. WebSockets are closed by the nodes of their sessions as in a drain, one
    /// at each of the `close_times`.
    pub async fn leave(&self, moments: impl Iterator<Item = Instant>) {
        self.release_all(|_| true, moments).await;
    }

    /// The same as [`drain`](Self::drain), at once, for all but the WebSockets that an upgrade in place can keep.
    pub(crate) async fn leave_except_plain(&self) {
        self.release_all(|carries| carries != Carries::PlainWebSocket, iter::repeat_with(Instant::now)).await;
    }

    async fn release_all(&self, goes: impl Fn(Carries) -> bool, moments: impl Iterator<Item = Instant>) {
        let all: Vec<PassingRequest> =
            self.0.passing.lock().values().filter(|each| goes(each.carries)).cloned().collect();
        let (polls, websockets): (Vec<_>, Vec<_>) = all.into_iter().partition(|each| each.carries == Carries::Request);
        stream::iter(polls).for_each_concurrent(RELEASES, |passing| self.ask_release(passing)).await;
        for (passing, moment) in websockets.into_iter().zip(moments) {
            sleep_until(moment).await;
            let relay = self.clone();
            self.0.tasks.spawn(async move { relay.ask_release(passing).await });
        }
    }

    async fn ask_release(&self, passing: PassingRequest) {
        let asked = self.ask(Method::DELETE, passing.to, &passing.id);
        // A client that is not released is cut when this node stops, and recovers then.
        if let Ok(Err(why)) = timeout(CLOSE_TIMEOUT * 2, asked).await {
            tracing::debug!("a proxied connection could not be closed: {why}");
        }
    }

    /// Releases a client at the request of the node that proxies it: see [`drain`](Self::drain).
    pub(in crate::client) async fn release(&self, transport: Transport) -> Response<Body> {
        match transport.is_websocket() {
            // The draining node repeats its request until it proxies nothing any more, but a client is closed only
            // once.
            true if transport.begin_leaving() => {
                // This is a task, because the client's handlers may take longer than the other node waits for the
                // response.
                let let_go = self.0.stop.clone().run_until_cancelled_owned((self.0.others.let_go)(transport));
                _ = self.0.tasks.spawn(let_go).await;
            }
            true => {}
            false => transport.release(),
        }
        Response::new(Body::empty())
    }
}
