//! Creates and deletes the namespaces that match a pattern such as `/t/{tenant}/chat`. Each exists as long as somebody
//! holds a lease on it.
//!
//! socketioxide's own patterns are not used, because it creates a namespace twice if two clients open it at once, and
//! keeps it forever. Instead, a transport takes a lease before socketioxide sees a CONNECT, and passes it on to the
//! socket. That way, a namespace is never deleted under a client, and a refused client leaves nothing behind. The
//! limits on connections and on namespaces per connection bound the total.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use matchit::Router;
use moim_raft::command::Namespace;
use parking_lot::Mutex;

/// Creates and deletes the namespaces of one pattern in socketioxide.
pub trait NamespaceFactory: Send + Sync {
    /// Returns false if the namespace exists already.
    fn create(&self, ns: &str) -> bool;
    fn delete(&self, ns: &str);
}

/// The patterns of a node, and their current namespaces. Cheap to clone.
#[derive(Clone, Default)]
pub struct DynamicNamespaces(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    patterns: Router<Arc<dyn NamespaceFactory>>,
    leased: HashMap<Namespace, Weak<LeasedNamespace>>,
}

/// Keeps a namespace alive. It is deleted when its last lease is dropped.
#[derive(Clone)]
pub struct NamespaceLease(Arc<LeasedNamespace>);

struct LeasedNamespace {
    ns: Namespace,
    factory: Arc<dyn NamespaceFactory>,
    registry: DynamicNamespaces,
}

impl DynamicNamespaces {
    /// # Errors
    /// If the pattern is invalid, or conflicts with an earlier one.
    pub fn add_pattern(&self, pattern: &str, factory: impl NamespaceFactory + 'static) -> Result<(), String> {
        self.0.lock().patterns.insert(pattern, Arc::new(factory)).map_err(|why| why.to_string())
    }

    /// Removes all patterns. A stopping node calls this, because their factories refer back to it.
    pub fn remove_patterns(&self) {
        // Dropping a factory may drop a lease, which takes the lock again.
        let patterns = std::mem::take(&mut self.0.lock().patterns);
        drop(patterns);
    }

    /// Leases a namespace, creating it if necessary. Returns `None` if it matches no pattern, or is static.
    pub fn lease(&self, ns: &str) -> Option<NamespaceLease> {
        let mut registry = self.0.lock();
        let factory = registry.patterns.at(ns).ok()?.value.clone();
        let ns = Namespace::new(ns)?;
        let was_created = factory.create(ns.as_str());
        // A static namespace is one that the node serves under its exact name, so it exists without any lease.
        let is_static = !was_created && !registry.leased.contains_key(&ns);
        if is_static {
            return None;
        }
        let entry = registry.leased.entry(ns.clone()).or_default();
        let leased =
            entry.upgrade().unwrap_or_else(|| Arc::new(LeasedNamespace { ns, factory, registry: self.clone() }));
        *entry = Arc::downgrade(&leased);
        Some(NamespaceLease(leased))
    }

    pub fn count(&self) -> usize {
        self.0.lock().leased.len()
    }
}

impl NamespaceLease {
    pub fn ns(&self) -> &str {
        self.0.ns.as_str()
    }
}

impl Drop for LeasedNamespace {
    fn drop(&mut self) {
        let mut registry = self.registry.0.lock();
        // Another thread may have leased the namespace again while this one waited for the lock.
        if registry.leased.get(&self.ns).is_some_and(|current| current.strong_count() == 0) {
            registry.leased.remove(&self.ns);
            self.factory.delete(self.ns.as_str());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, thread};

    use super::*;

    type ExistingNamespaces = Arc<Mutex<BTreeSet<String>>>;

    impl NamespaceFactory for ExistingNamespaces {
        fn create(&self, ns: &str) -> bool {
            self.lock().insert(ns.to_owned())
        }

        fn delete(&self, ns: &str) {
            assert!(self.lock().remove(ns), "{ns} is deleted twice");
        }
    }

    fn tenants() -> (DynamicNamespaces, ExistingNamespaces) {
        let namespaces = DynamicNamespaces::default();
        let existing = ExistingNamespaces::default();
        namespaces.add_pattern("/t/{tenant}", existing.clone()).unwrap();
        (namespaces, existing)
    }

    #[test]
    fn namespace_ends_with_its_last_lease() {
        let (namespaces, existing) = tenants();
        let first = namespaces.lease("/t/a").unwrap();
        let second = namespaces.lease("/t/a").unwrap();
        drop(first);
        assert_eq!((existing.lock().len(), namespaces.count()), (1, 1));
        drop(second);
        assert_eq!((existing.lock().len(), namespaces.count()), (0, 0));
    }

    #[test]
    fn static_unmatched_and_invalid_namespaces_are_left_alone() {
        let (namespaces, existing) = tenants();
        existing.create("/t/named");
        let too_long = format!("/t/{}", "x".repeat(128));
        for ns in ["/t/named", "/other", &too_long] {
            assert!(namespaces.lease(ns).is_none(), "{ns}");
        }
        assert_eq!(Vec::from_iter(existing.lock().clone()), ["/t/named"]);
    }

    #[test]
    fn leased_namespace_exists_while_other_threads_release_it() {
        let (namespaces, existing) = tenants();
        thread::scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| {
                    for _ in 0..5000 {
                        let _lease = namespaces.lease("/t/a").unwrap();
                        assert!(existing.lock().contains("/t/a"));
                    }
                });
            }
        });
        assert!(existing.lock().is_empty());
    }
}
