//! Opening a connection: dialing, accepting, and mutual authentication.
//!
//! | file | holds |
//! | --- | --- |
//! | `recovered_cluster_notice` | what happens when a node of an abandoned cluster reaches its successor |
//! | [`handshake`] | the proofs and checks of both sides, and the dialer's steps |
//! | [`dial`] | choice of the address and of TLS, and backoff after a refusal |
//! | `duplicate_id` | refusal of a second process that claims a node's id |
//! | [`accept`] | the listener's steps |

pub mod accept;
pub mod dial;
pub(super) mod duplicate_id;
pub mod handshake;
pub(super) mod recovered_cluster_notice;
