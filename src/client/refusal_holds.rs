//! Holds temporary refusals for as long as the [backoff](super::refusal_backoff) decides.
//!
//! Invariants:
//! - A held client has a connection slot, but no permit of admission control, and does not slow down a drain.
//! - Holds never fill a node: none begins while it is nearly full.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_util::task::TaskTracker;

use super::{
    Transport,
    refusal_backoff::{RefusalBackoff, TemporaryRefusal},
};
use crate::limits::capacity::ConnectionCapacity;

const CAUSE_POLL_INTERVAL: Duration = Duration::from_millis(25);

pub struct RefusalHolds {
    backoff: Mutex<RefusalBackoff>,
    capacity: ConnectionCapacity,
    connects: TaskTracker,
    connects_released: Notify,
    /// Only the handshake that has this lock polls the cause, however many are held.
    cause_poller: tokio::sync::Mutex<()>,
}

impl RefusalHolds {
    pub fn new(capacity: ConnectionCapacity) -> Self {
        Self {
            backoff: Mutex::default(),
            capacity,
            connects: TaskTracker::new(),
            connects_released: Notify::new(),
            cause_poller: tokio::sync::Mutex::default(),
        }
    }

    /// Holds the refusal of a CONNECT. The time since it `began` counts towards the hold.
    pub async fn hold_connect(&self, refusal: TemporaryRefusal, transport: &Transport, began: Instant) {
        if transport.is_closed() {
            return;
        }
        let Some(hold) = self.next_hold(refusal) else { return };
        let _token = self.connects.token();
        transport.set_handshake_permit(None);
        let ended_early = async {
            tokio::select! {
                () = transport.closed() => {}
                () = self.connects_released.notified() => {}
            }
        };
        _ = timeout_at(began + hold, ended_early).await;
    }

    /// Holds the refusal of a handshake, but no longer than its cause lasts.
    pub(super) async fn hold_handshake(&self, refusal: TemporaryRefusal, cause_lasts: impl Fn() -> bool) {
        let Some(hold) = self.next_hold(refusal) else { return };
        let cause_ended = async {
            let _poller = self.cause_poller.lock().await;
            while cause_lasts() {
                sleep(CAUSE_POLL_INTERVAL).await;
            }
        };
        _ = timeout(hold, cause_ended).await;
    }

    pub fn held_connects(&self) -> usize {
        self.connects.len()
    }

    /// Ends the holds of all CONNECTs that are held now.
    pub fn release_connects(&self) {
        self.connects_released.notify_waiters();
    }

    /// Forgets the clients that are no longer refused. Call it periodically.
    pub fn forget_old_refusals(&self) {
        self.backoff.lock().forget_idle_series(Instant::now());
    }

    fn next_hold(&self, refusal: TemporaryRefusal) -> Option<Duration> {
        let random = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
        let hold = self.backoff.lock().next_hold(refusal, Instant::now(), random);
        hold.filter(|_| !self.capacity.is_nearly_full())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use http::HeaderMap;

    use super::*;
    use crate::{
        client::{Transports, credentials::StableCredentials, refusal_backoff::ClientKey},
        limits::limit_hits::LimitHits,
    };

    /// Returns the holds of a node, and the refusal of a client that it has refused before.
    fn after_first_refusal() -> (RefusalHolds, TemporaryRefusal) {
        let holds = RefusalHolds::new(ConnectionCapacity::new(10, LimitHits::default()));
        let client = ClientKey::new([127, 0, 0, 1].into(), "/", "", &StableCredentials::new("", &HeaderMap::new()));
        let refusal = TemporaryRefusal { client, other_node_may_serve: false, is_node_unready: true };
        assert_eq!(holds.next_hold(refusal), None);
        (holds, refusal)
    }

    #[tokio::test]
    async fn handshake_is_held_only_while_its_cause_lasts() {
        let (holds, refusal) = after_first_refusal();
        assert_eq!(holds.hold_handshake(refusal, || true).now_or_never(), None);
        assert_eq!(holds.hold_handshake(refusal, || false).now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn held_connect_is_counted_until_it_is_released_or_its_client_leaves() {
        let (holds, refusal) = after_first_refusal();
        let transport = Transports::default().open_for_test();
        let ends: [&dyn Fn(); 2] = [&|| holds.release_connects(), &|| transport.cut()];
        for end in ends {
            let mut hold = pin!(holds.hold_connect(refusal, &transport, Instant::now()));
            assert_eq!((hold.as_mut().now_or_never(), holds.held_connects()), (None, 1));
            end();
            assert_eq!((hold.now_or_never(), holds.held_connects()), (Some(()), 0));
        }
    }
}
