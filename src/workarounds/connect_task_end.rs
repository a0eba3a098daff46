//! Delays the reply to a CONNECT until socketioxide's task for that CONNECT has ended.
//!
//! socketioxide queues the reply while it still considers the socket to be connecting, and ignores any further CONNECT
//! to the namespace until its task ends. If the thread is preempted in between, a client that leaves the namespace and
//! re-enters it would wait forever.
//!
//! socketioxide does not report when that task ends. However, the task never suspends after the middleware, and tokio
//! defers the wake-up from `yield_now` until the current poll has returned. That wake-up therefore marks the end.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Wake, Waker},
};

use tokio::task::yield_now;

/// A waker that owns a value, and drops it when it is woken.
struct DropOnWake<T>(T);

#[expect(clippy::manual_noop_waker, reason = "`Waker::noop` owns nothing that it could drop")]
impl<T> Wake for DropOnWake<T> {
    fn wake(self: Arc<Self>) {}
}

/// Drops `guard` after the current task has returned to the scheduler.
pub fn drop_after_current_poll(guard: impl Send + Sync + 'static) {
    let waker = Waker::from(Arc::new(DropOnWake(guard)));
    _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::{self, error::TryRecvError};

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn guard_outlives_the_poll_and_is_dropped_after_it() {
        let (guard, mut dropped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            drop_after_current_poll(guard);
            (dropped.try_recv(), dropped)
        });
        let (within_poll, dropped) = task.await.unwrap();
        assert_eq!(within_poll, Err(TryRecvError::Empty));
        assert!(dropped.await.is_err());
    }
}
