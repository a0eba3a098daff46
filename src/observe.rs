//! Observability: everything that tells operators what is happening on this node.
//!
//! | file | purpose |
//! | --- | --- |
//! | `health` | decides whether the node should receive clients, and if not, why |
//! | `service` | the node's report of its problems and refusals |
//! | `metrics` | counters and histograms for Prometheus |
//! | `latency_and_disk` | the numbers that matter first during an incident |
//! | `process_usage` | CPU time, memory and files of this process |
//! | `recent_messages` | message rate and ack latency over the last few seconds |
//! | `data_growth` | how fast the stored data grows, and when it fills the disk |
//! | `disk_usage` | file system queries that tolerate a hung disk |
//! | `session_attach_history` | sessions that were opened and resumed |
//! | `client_count_timeline` | each node's client count over the last few minutes |
//! | `log` | the log's filter and format |
//! | `status_log` | log lines about the state of the cluster |

pub mod client_count_timeline;
pub mod data_growth;
pub mod disk_usage;
pub mod health;
pub mod latency_and_disk;
pub mod log;
pub mod metrics;
pub(crate) mod process_usage;
pub(crate) mod recent_messages;
pub mod service;
pub mod session_attach_history;
pub mod status_log;
