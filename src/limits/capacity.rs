//! A node's capacity for client connections. It is exhausted when `limits.connections` are open, or when the process
//! has no file descriptor to spare.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use moim_raft::net::ByteStream;
use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
};

use super::{
    file_descriptors,
    limit_hits::{ClientLimit, LimitHits},
};

/// A node's connection slots. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ConnectionCapacity(Arc<ConnectionCapacityInner>);

#[derive(Debug)]
struct ConnectionCapacityInner {
    size: usize,
    slots: Arc<Semaphore>,
    /// Set when a connection is rejected for lack of file descriptors, until one is free again.
    lacks_files: AtomicBool,
    /// When and why the node was last found full.
    last_full: Mutex<Option<(Instant, ClientLimit)>>,
    limit_hits: LimitHits,
}

impl ConnectionCapacity {
    pub fn new(size: usize, limit_hits: LimitHits) -> Self {
        let size = size.min(Semaphore::MAX_PERMITS);
        Self(Arc::new(ConnectionCapacityInner {
            size,
            #[expect(clippy::disallowed_methods, reason = "`AddressLimit` bounds the connections of each address")]
            slots: Arc::new(Semaphore::new(size)),
            lacks_files: false.into(),
            last_full: Mutex::default(),
            limit_hits,
        }))
    }

    /// Acquires a slot for a new connection. Returns `None`, and records the rejection, if there is no capacity.
    pub fn try_admit(&self, connection: &TcpStream) -> Option<OwnedSemaphorePermit> {
        let limit = match self.try_acquire() {
            None => ClientLimit::Connections,
            Some(slot) if !file_descriptors::uses_reserved_fd(connection) => return Some(slot),
            Some(_) => ClientLimit::Files,
        };
        self.record_rejection(limit);
        None
    }

    /// True if there is capacity for a new tunnel, which needs a descriptor but no slot. If not, records a rejection.
    pub(crate) fn admit_tunnel(&self, tunnel: &ByteStream) -> bool {
        let lacks_files = file_descriptors::tunnel_uses_reserved_fd(tunnel);
        if lacks_files {
            self.record_rejection(ClientLimit::Files);
        }
        !lacks_files
    }

    fn record_rejection(&self, limit: ClientLimit) {
        self.0.lacks_files.fetch_or(limit == ClientLimit::Files, Relaxed);
        *self.0.last_full.lock() = Some((Instant::now(), limit));
        if let Some(refused) = self.0.limit_hits.record(limit) {
            tracing::warn!(refused, "{}", self.describe_limit(limit));
        }
    }

    /// Acquires a slot for a connection that is already open.
    pub fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.0.slots.clone().try_acquire_owned().ok()
    }

    pub fn is_over_half_full(&self) -> bool {
        self.0.slots.available_permits() < self.0.size / 2
    }

    /// True if at most a tenth of the slots are free.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.0.slots.available_permits() <= self.0.size.div_ceil(10)
    }

    /// Why the next client would be rejected, or `None` if there is capacity. Also updates the record of being full.
    pub fn full_reason(&self) -> Option<String> {
        if self.0.slots.available_permits() == 0 {
            *self.0.last_full.lock() = Some((Instant::now(), ClientLimit::Connections));
            return Some(self.describe_limit(ClientLimit::Connections));
        }
        // Probe the system only after it has run out of descriptors.
        let lacks_files = self.0.lacks_files.load(Relaxed) && file_descriptors::are_client_fds_exhausted();
        self.0.lacks_files.store(lacks_files, Relaxed);
        lacks_files.then(|| self.describe_limit(ClientLimit::Files))
    }

    /// Like [`Self::full_reason`], but also if the node was full within the last `time`. A node at its limit is full
    /// only intermittently, because probe and polling connections come and go.
    pub fn recent_full_reason(&self, time: Duration) -> Option<String> {
        self.full_reason().or_else(|| {
            let (_, limit) = self.0.last_full.lock().filter(|(at, _)| at.elapsed() < time)?;
            Some(self.describe_limit(limit))
        })
    }

    fn describe_limit(&self, limit: ClientLimit) -> String {
        match limit {
            ClientLimit::Files => format!(
                "this process has reached its limit of {} open files, so further clients are rejected: raise the limit \
                 (`ulimit -n`, or LimitNOFILE= in systemd)",
                file_descriptors::open_file_limit()
            ),
            _ => format!(
                "limits.connections ({}) is reached, so further clients are rejected: raise it, or add a node",
                self.0.size
            ),
        }
    }
}

impl Default for ConnectionCapacity {
    fn default() -> Self {
        Self::new(20_000, LimitHits::default())
    }
}
