//! Keeps the links to workers through an upgrade in place, so that none of their handlers has to run again.
//!
//! ```text
//! predecessor   `pause` on each link ─▶ `paused` ─▶ the router's tables go into the in-memory upgrade record
//! successor     restores the tables ─▶ binds connections to their sockets ─▶ admits workers, which resume their links
//! ```

use std::time::Instant;

use serde_json::value::RawValue;
use tokio::time::timeout;

use super::{Workers, link::LINK_PAUSE_TIMEOUT};

impl Workers {
    /// Pauses all links, and waits until no worker sends anything more to this process.
    pub async fn pause_links(&self) {
        self.router().pause_links();
        let paused = self.wait_for(|router| router.tables.links.values().all(|link| link.is_paused).then_some(()));
        _ = timeout(LINK_PAUSE_TIMEOUT, paused).await;
        self.router().close_links_where("it did not respond in an upgrade in place", |link| !link.is_paused);
    }

    /// Takes the tables for the upgrade record, so that no socket ends when this process does.
    pub fn export_tables(&self) -> Option<Box<RawValue>> {
        if self.is_enabled() { self.router().export_tables().ok() } else { None }
    }

    pub fn import_tables(&self, tables: &RawValue) {
        if self.router().import_tables(tables.get()).is_err() {
            tracing::warn!("this version cannot read the state of the workers' clients. They reconnect");
        }
    }

    /// Starts the timeout for the workers to resume their links. The admin port must be serving by now.
    pub fn await_paused_links(&self) {
        for link in self.router().tables.links.values_mut().filter(|link| link.is_paused) {
            link.awaited_since = Some(Instant::now());
        }
    }

    pub fn end_unkept_sockets(&self) {
        self.router().end_unkept_sockets();
    }
}
