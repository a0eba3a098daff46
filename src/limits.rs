//! Limits on the resources that clients can consume: open files, shared permits, log lines and metrics.
//!
//! | file | purpose |
//! | --- | --- |
//! | `address_quota` | pools of permits that any client can acquire; no address can starve the others |
//! | `capacity` | counts client connections, and rejects those beyond the node's capacity |
//! | `file_descriptors` | raises the open file limit, and reserves the last descriptors for the node itself |
//! | `limit_hits` | counts how often each client limit was reached |
//! | `log_throttle` | keeps log lines about clients from filling the disk |
//! | `outcomes` | counts the clients and events that are accepted and refused, by cause |
//! | `prune_schedule` | decides when a table of rate meters is pruned |
//! | `rate` | rate limits: an amount per second, and a burst |
//! | `usual_handshake` | counts refused handshakes that look like those of most clients |

pub mod address_quota;
pub mod capacity;
pub mod file_descriptors;
pub mod limit_hits;
pub mod log_throttle;
pub mod outcomes;
pub(crate) mod prune_schedule;
pub(crate) mod rate;
pub(crate) mod usual_handshake;
