//! Commands that show the nodes of a cluster, or change its membership.

pub mod events;
pub mod node_membership;
pub mod probe;
pub mod recover_cluster;
pub mod status;
