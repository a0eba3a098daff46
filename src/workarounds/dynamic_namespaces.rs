//! Namespaces of a pattern such as `/t/{tenant}/chat`. Each one is created when a client connects to it.
//!
//! Anybody may name a namespace, and socketioxide keeps each one forever. So a pattern has at most [`NAMESPACES_PER_PATTERN_MAX`]
//! on a node. A namespace counts once an authorised client has sent a CONNECT for it. If the client is not authorised,
//! the namespace is removed again before the client gets its refusal. At the limit, unused namespaces are evicted.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use socketioxide::{SocketIo, adapter::Adapter};

use crate::limits::log_throttle::LogThrottle;

/// Largest number of namespaces of one pattern on a node.
const NAMESPACES_PER_PATTERN_MAX: usize = 1000;
/// Time after a CONNECT in which a namespace is not evicted, because socketioxide adds the socket only after the
/// middleware.
const NAMESPACE_EVICTION_GRACE: Duration = Duration::from_secs(5);

/// Throttles the log line about a pattern that has reached its limit.
static NAMESPACE_LIMIT_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

/// A pattern, and those of its namespaces that count against its limit.
pub struct DynamicNamespaces<A: Adapter> {
    io: SocketIo<A>,
    pattern: String,
    names: Mutex<HashMap<String, NamespaceConnectActivity>>,
}

/// The CONNECTs to a namespace.
struct NamespaceConnectActivity {
    /// Number of CONNECTs in progress.
    in_progress: usize,
    last_at: Instant,
}

/// Protects a namespace from eviction while a client connects to it.
pub struct NamespacePinGuard<'a, A: Adapter> {
    pattern: &'a DynamicNamespaces<A>,
    ns: &'a str,
}

impl<A: Adapter> DynamicNamespaces<A> {
    pub fn new(io: &SocketIo<A>, pattern: &str) -> Self {
        Self { io: io.clone(), pattern: pattern.to_owned(), names: Mutex::default() }
    }

    /// Counts the namespace of an authorised client. Returns false if the client has to retry, perhaps on another node.
    pub fn count_against_limit(&self, ns: &str) -> bool {
        let mut names = self.names.lock();
        if names.contains_key(ns) {
            return true;
        }
        // The namespace was removed after this CONNECT had arrived, because another client was refused.
        if self.io.of(ns).is_none() {
            return false;
        }
        if names.len() >= NAMESPACES_PER_PATTERN_MAX && !self.evict_unused(&mut names) {
            if NAMESPACE_LIMIT_LOG_THROTTLE.is_due(&self.pattern) {
                tracing::warn!(
                    "{ns} is refused: {} has clients in {NAMESPACES_PER_PATTERN_MAX} namespaces on this node, which is \
                     the limit. The client will retry",
                    self.pattern
                );
            }
            self.io.delete_ns(ns);
            return false;
        }
        names.insert(ns.to_owned(), NamespaceConnectActivity { in_progress: 0, last_at: Instant::now() });
        true
    }

    /// Removes the namespace of a refused client, unless it is counted.
    pub fn remove_if_uncounted(&self, ns: &str) {
        // The lock is held during the removal, so that `admit` cannot count the namespace in between.
        let names = self.names.lock();
        if !names.contains_key(ns) {
            self.io.delete_ns(ns);
        }
    }

    /// Protects the namespace from eviction until the guard is dropped.
    pub fn pin_during_connect<'a>(&'a self, ns: &'a str) -> NamespacePinGuard<'a, A> {
        if let Some(connects) = self.names.lock().get_mut(ns) {
            connects.in_progress += 1;
        }
        NamespacePinGuard { pattern: self, ns }
    }

    /// Evicts all unused namespaces. Returns false if there is none.
    fn evict_unused(&self, names: &mut HashMap<String, NamespaceConnectActivity>) -> bool {
        let before = names.len();
        names.retain(|ns, connects| {
            let is_used = connects.in_progress > 0
                || connects.last_at.elapsed() < NAMESPACE_EVICTION_GRACE
                || self.io.of(ns).is_some_and(|ns| !ns.sockets().is_empty());
            if !is_used {
                self.io.delete_ns(ns);
            }
            is_used
        });
        names.len() < before
    }
}

impl<A: Adapter> Drop for NamespacePinGuard<'_, A> {
    fn drop(&mut self) {
        if let Some(connects) = self.pattern.names.lock().get_mut(self.ns) {
            *connects = NamespaceConnectActivity {
                in_progress: connects.in_progress.saturating_sub(1),
                last_at: Instant::now(),
            };
        }
    }
}
