//! The two runtimes of a node. They may be the same.

use tokio::runtime::Handle;

/// Runtimes for the tasks of the network. Without them, each task runs on the runtime of its caller.
#[derive(Clone, Default)]
pub(crate) struct StoreAndAppRuntimes(Option<(Handle, Handle)>);

impl StoreAndAppRuntimes {
    /// Uses the current runtime for the store, and `app` for the work of the layers above.
    pub fn new(app: Handle) -> Self {
        Self(Some((Handle::current(), app)))
    }

    /// Runtime of the links. Raft shares some of them with the layers above, and must not wait for those.
    pub fn store_runtime(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |(store, _)| store.clone())
    }

    /// Runtime of the tunnels, which carry the bytes of clients.
    pub fn app_runtime(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |(_, app)| app.clone())
    }
}
