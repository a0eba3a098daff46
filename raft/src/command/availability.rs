//! A node's statement on whether it can hold a vote. Added in level 20.

use serde::{Deserialize, Serialize};

/// Whether a node can take or keep a vote. A running node that takes no votes declares nothing. The type is stored, so
/// variants may only be added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// The node takes votes, has caught up and is healthy. As a learner, it may trade roles with a voter.
    Spare,
    /// The node takes votes, but has just started or is not healthy.
    Unfit,
    /// The node is shutting down.
    Leaving,
}
