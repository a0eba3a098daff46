//! Sending requests and one-way frames to other nodes.
//!
//! | file | holds |
//! | --- | --- |
//! | [`link`] | many concurrent requests, multiplexed over one connection |
//! | `on_demand_link` | a shared link that is dialed on demand |
//! | [`bus`] | one-way frames for the layers above, with a queue for each peer |
//! | [`peers`] | the client for the layers above: calls, the bus and tunnels |

pub mod bus;
pub mod link;
pub(super) mod on_demand_link;
pub mod peers;
