//! Sessions of this node whose transport is gone, but whose loss is not in the log yet.
//!
//! The proposal of a reported loss is retried until it is committed. If the session was resumed or has ended meanwhile,
//! the command does not affect it. A dropped report would leave a session attached to a live node without a socket,
//! forever.
//!
//! Losses that are reported during a proposal are batched into one command. So even very many losses at once need only
//! a few writes.

use std::{collections::HashSet, time::Duration};

use moim_raft::{
    Store,
    command::{Command, Holder},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// Maximum number of losses in one command.
const SLICE: usize = 1000;
/// Delay before a failed proposal is retried.
const RETRY: Duration = Duration::from_millis(200);

/// Losses that are not in the log yet. Their number is bounded by the sessions of this node.
pub struct Losses {
    waiting: Mutex<HashSet<Holder>>,
    news: Notify,
    open: watch::Sender<usize>,
}

impl Default for Losses {
    fn default() -> Self {
        Self { waiting: Mutex::default(), news: Notify::new(), open: watch::channel(0).0 }
    }
}

impl Losses {
    /// Reports a loss. Idempotent.
    pub fn report(&self, holder: Holder) {
        let mut waiting = self.waiting.lock();
        waiting.insert(holder);
        self.open.send_replace(waiting.len());
        drop(waiting);
        self.news.notify_one();
    }

    /// Waits until all reported losses are in the log.
    pub async fn settled(&self) {
        // No error is possible, because the sender lives as long as `self`.
        _ = self.open.subscribe().wait_for(|open| *open == 0).await;
    }

    /// Proposes the reported losses, until `token` is cancelled.
    pub async fn run(&self, store: &Store, token: &CancellationToken) {
        let work = async {
            loop {
                let slice = self.slice();
                if slice.is_empty() {
                    self.news.notified().await;
                    continue;
                }
                match store.call(Command::Lost(slice.clone())).await {
                    Ok(_) => self.done(&slice),
                    Err(_) => tokio::time::sleep(RETRY).await,
                }
            }
        };
        token.run_until_cancelled(work).await;
    }

    fn slice(&self) -> Vec<Holder> {
        self.waiting.lock().iter().take(SLICE).cloned().collect()
    }

    fn done(&self, slice: &[Holder]) {
        let mut waiting = self.waiting.lock();
        for holder in slice {
            waiting.remove(holder);
        }
        self.open.send_replace(waiting.len());
    }
}
