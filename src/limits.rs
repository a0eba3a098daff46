//! Limits on what others can cause: open files, permits of shared pools, and how often a refusal is logged or counted.
//!
//! | file | purpose |
//! | --- | --- |
//! | `address_quota` | pools of permits that any client can acquire; no address can starve the others |
//! | `capacity` | counts the connections of clients, and rejects those beyond the node's capacity |
//! | `file_descriptors` | raises the system's limit of open files, and reserves the last ones for the node itself |
//! | `limit_hits` | counts how often each limit on clients was reached |
//! | `log_throttle` | keeps log lines about clients from filling the disk |
//! | `outcomes` | counts the clients and events that are accepted and refused, by cause |
//! | `prune_schedule` | decides when a table of rate meters is pruned |
//! | `rate` | rate limits: an amount per second, and a burst |
//! | `usual_handshake` | counts the refusals of handshakes that look like those of most clients |

pub mod address_quota;
pub mod capacity;
pub mod file_descriptors;
pub mod limit_hits;
pub mod log_throttle;
pub mod outcomes;
pub(crate) mod prune_schedule;
pub(crate) mod rate;
pub(crate) mod usual_handshake;
