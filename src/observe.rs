//! Observability: everything that reports to operators what happens on this node.
//!
//! | file | purpose |
//! | --- | --- |
//! | `health` | decides whether the node may get clients, and names the reason if not |
//! | `service` | the node's report of its problems and refusals |
//! | `metrics` | counters and times for Prometheus |
//! | `latency_and_disk` | the numbers that matter first during an incident |
//! | `process_usage` | CPU time, memory and files of this process |
//! | `recent_messages` | rate and ack latency of the messages of the last seconds |
//! | `disk_usage` | queries of the file system that survive its hang |
//! | `session_attach_history` | sessions that were opened and resumed |
//! | `client_count_timeline` | number of clients of each node in the last minutes |
//! | `log` | the filter and the format of the log |
//! | `status_log` | log lines about the state of the cluster |

pub mod client_count_timeline;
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
