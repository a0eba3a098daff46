//! The decisions of a deploy. They do no I/O and read no clock.
//!
//! | module | decides | acted on by |
//! | --- | --- | --- |
//! | `pace` | how fast a node closes its clients | `node::drain` |
//! | `verdict` | whether a node fails users whom the old nodes serve | `node::service_monitor` |
//! | `withdrawal` | whether a node with a problem leaves new clients to the others | `node::service_monitor` |
//! | `gate` | whether a command may touch the next node | `cli::deploy` |
//!
//! The verdict reads the node's own `evidence`, and the reports of each `other_node`.

pub mod evidence;
#[cfg(feature = "cli")]
pub mod gate;
pub mod other_node;
pub mod pace;
pub mod verdict;
pub mod withdrawal;
