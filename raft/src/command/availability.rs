//! What a node declares about its ability to be a voter. Added in level 20.

use serde::{Deserialize, Serialize};

/// Whether a node can take over or keep a vote. A former voter or a node with `node.take-votes` *takes votes* from
/// voters that stop or fail. Other nodes declare only `Leaving`. The type is stored, so new variants must go at the
/// end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// The node takes votes, has caught up and is healthy. As a learner, it may trade roles with a voter.
    Spare,
    /// The node takes votes, but has just started or is unhealthy.
    Unfit,
    /// The node is shutting down.
    Leaving,
}
