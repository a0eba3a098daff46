//! A dedicated runtime for the store, so that Raft never waits behind clients.
//!
//! tokio runs tasks in the order they become ready. On a shared runtime, thousands of simultaneous connects delayed
//! heartbeats by seconds. The nodes then held elections, declared each other down and disconnected their clients, which
//! caused even more connects. Separate threads are scheduled by the OS, however many clients are waiting.

use std::net::TcpListener;

use moim_raft::{
    Error, Feeds, Result, Store, StoreConfig,
    internal::{self, StoreOptions},
};
use tokio::runtime::{Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

use crate::node::ports;

/// The store's runtime. Keep it until the store is closed, because dropping it cancels the store's tasks.
pub(super) struct StoreRuntime {
    /// `None` only while it is being dropped.
    runtime: Option<Runtime>,
    pub handle: Handle,
}

impl StoreRuntime {
    /// Opens a store on its own thread. The store serves its peers on `listener`.
    ///
    /// # Errors
    /// The errors of [`Store::open`], or `Unavailable` if the thread cannot be spawned.
    pub async fn open_store(
        config: StoreConfig,
        options: StoreOptions,
        listener: TcpListener,
    ) -> Result<(Self, Store, Feeds)> {
        let runtime = internal::build_store_runtime()
            .map_err(|error| Error::unavailable(format!("cannot start the store's thread: {error}")))?;
        let runtime = Self { handle: runtime.handle().clone(), runtime: Some(runtime) };
        let handle = &runtime.handle;
        let listener = {
            let _entered = handle.enter();
            ports::into_tokio_listener(listener)?
        };
        let opened = AbortOnDropHandle::new(handle.spawn(internal::open_with_options(config, options, listener))).await;
        let (store, feeds) = opened.map_err(Error::fatal)??;
        Ok((runtime, store, feeds))
    }
}

impl Drop for StoreRuntime {
    fn drop(&mut self) {
        // A normal drop blocks on the threads, which is not allowed inside another runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
