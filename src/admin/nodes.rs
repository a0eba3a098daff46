//! Routes that manage nodes: membership, drain, upgrade in place and leadership transfer.

pub mod cluster_membership;
pub mod node_actions;
