//! The decisions made during a deploy. They do no I/O and read no clock.
//!
//! | module | decides | acted on by |
//! | --- | --- | --- |
//! | `pace` | how fast a node closes its clients | `node::drain` |
//! | `verdict` | whether a changed node fails users whom the old nodes serve | `node::service_monitor` |
//! | `withdrawal` | whether a node with a problem leaves new clients to the others | `node::service_monitor` |
//! | `gate` | whether a command may touch the next node | `cli::deploy` |
//!
//! The verdict is based on the node's `evidence` and its peers' reports (`other_node`).

pub mod evidence;
#[cfg(feature = "cli")]
pub mod gate;
pub mod other_node;
pub mod pace;
pub mod verdict;
pub mod withdrawal;
