//! Picks the tokio runtime for each network task: the store's or the application's, which may be the same.

use std::{future::poll_fn, pin::pin};

use tokio::runtime::Handle;

use crate::store_thread::poll_blocking;

/// By default, each task runs on its caller's runtime.
#[derive(Clone, Default)]
pub(crate) struct StoreAndAppRuntimes(Option<Handles>);

#[derive(Clone)]
struct Handles {
    store: Handle,
    app: Handle,
}

impl StoreAndAppRuntimes {
    /// Uses the current runtime for the store, and `app` for the work of the layers above.
    pub fn new(app: Handle) -> Self {
        Self(Some(Handles { store: Handle::current(), app }))
    }

    /// The runtime for links. Raft shares some links with the layers above, and must not wait for those layers.
    pub fn store_runtime(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |handles| handles.store.clone())
    }

    /// The runtime for tunnels, which carry client traffic.
    pub fn app_runtime(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |handles| handles.app.clone())
    }

    /// Runs a request handler of the layers above without delaying heartbeats. On the application's runtime it would
    /// wait behind all clients, so only the tasks that it spawns run there.
    pub async fn run_app_handler<T>(&self, handler: impl Future<Output = T>) -> T {
        let app = self.app_runtime();
        let mut handler = pin!(handler);
        poll_blocking(poll_fn(|cx| {
            let _entered = app.enter();
            handler.as_mut().poll(cx)
        }))
        .await
    }
}
