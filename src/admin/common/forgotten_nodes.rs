//! Lists the nodes that the cluster has forgotten, for the status and compaction responses.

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
    /// Caps the list, because a cluster whose machines are replaced forgets more nodes with each deploy.
    const LISTED_MAX: usize = 10;

    pub fn list(store: &Store) -> Vec<Self> {
        let nodes = internal::forgotten_nodes(store, Self::LISTED_MAX).into_iter();
        nodes.map(|node| Self { id: node.id.to_string(), name: node.info.name }).collect()
    }

    /// Joins the names for use in a sentence. Returns `None` if the list is empty.
    pub fn names(list: &[Self]) -> Option<String> {
        let names: Vec<_> = list.iter().map(|node| node.name.as_str()).collect();
        let rest = if list.len() == Self::LISTED_MAX { " and any earlier ones" } else { "" };
        (!list.is_empty()).then(|| names.join(", ") + rest)
    }
}
