//! The nodes that the cluster has forgotten, as the status and a compaction name them.

use moim_raft::{Store, internal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A former learner that was silent for `node.replace-after`. It may return with its data directory.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenNode {
    pub id: String,
    pub name: String,
}

impl ForgottenNode {
    /// Number of nodes in a list. A cluster whose machines are replaced forgets more with each deploy.
    const LISTED_MAX: usize = 10;

    pub fn list(store: &Store) -> Vec<Self> {
        let nodes = internal::forgotten_nodes(store).into_iter().take(Self::LISTED_MAX);
        nodes.map(|node| Self { id: node.id.to_string(), name: node.info.name }).collect()
    }

    /// The names in a list, for a sentence. `None` if it is empty.
    pub fn names(list: &[Self]) -> Option<String> {
        let names: Vec<_> = list.iter().map(|node| node.name.as_str()).collect();
        let rest = if list.len() == Self::LISTED_MAX { " and any earlier ones" } else { "" };
        (!list.is_empty()).then(|| names.join(", ") + rest)
    }
}
