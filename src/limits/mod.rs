//! Limits on what others can cause: open files, places in common pools, and how often a refusal is logged or counted.
//!
//! | file | purpose |
//! | --- | --- |
//! | `descriptors` | raises the system's limit of open files, and reserves the last ones for the node itself |
//! | `reached` | counts how often each limit of a client was reached |
//! | `room` | counts the connections of clients, and turns away those for which there is no room |
//! | `seldom` | keeps log lines about clients from filling the disk |
//! | `shares` | pools of places that anybody can take; no address can keep the others out |

pub mod descriptors;
pub(crate) mod rate;
pub mod reached;
pub mod room;
pub mod seldom;
pub mod shares;
