//! Picks the tokio runtime for each network task: the store's or the application's, which may be the same.

use tokio::runtime::Handle;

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
}
