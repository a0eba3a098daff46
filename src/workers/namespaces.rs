//! Decides which namespaces belong to workers, and which of them one worker uses.

use serde::Deserialize;

use crate::socketio::Hub;

/// The namespaces that belong to workers. An exact name beats a pattern, whether the chat's or the workers'.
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

/// The namespaces in which a worker can change sockets or emit, as names, or as prefixes followed by `*`.
#[derive(Deserialize)]
pub struct UsedNamespaces(Vec<String>);

/// A worker that has announced nothing may use every namespace.
impl Default for UsedNamespaces {
    fn default() -> Self {
        Self(vec!["*".to_owned()])
    }
}

impl UsedNamespaces {
    pub fn contains(&self, ns: &str) -> bool {
        self.0.iter().any(|entry| entry.strip_suffix('*').map_or(entry == ns, |prefix| ns.starts_with(prefix)))
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        // Two prefixes overlap if the shorter one matches the text of the longer one, so both directions are checked.
        self.0.iter().any(|entry| other.contains(entry)) || other.0.iter().any(|entry| self.contains(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(entries: &str) -> UsedNamespaces {
        UsedNamespaces(entries.split_whitespace().map(str::to_owned).collect())
    }

    #[test]
    fn workers_overlap_if_a_namespace_can_match_both() {
        let own = used("/ /team-*");
        let overlap = |entries| (own.overlaps(&used(entries)), used(entries).overlaps(&own));
        for entries in ["/jobs /", "/team-1", "/team-", "/team-a*", "/te*", "*"] {
            assert_eq!(overlap(entries), (true, true), "{entries}");
        }
        for entries in ["", "/jobs", "/team", "/jobs-*"] {
            assert_eq!(overlap(entries), (false, false), "{entries}");
        }
    }
}
