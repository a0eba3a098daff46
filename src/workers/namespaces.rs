//! Decides which namespaces belong to workers. An exact name beats a pattern, whether the chat's or the workers'.

use crate::socketio::Hub;

#[derive(Clone)]
pub struct WorkerNamespaces {
    /// The names and patterns in `workers.namespaces`.
    pub entries: Vec<String>,
    pub hub: Hub,
}

impl WorkerNamespaces {
    pub fn contains(&self, ns: &str) -> bool {
        let entry = self.hub.namespace_pattern_of(ns).unwrap_or(ns);
        self.entries.iter().any(|configured| configured == entry)
    }
}
