//! Observability: everything that reports to operators what happens on this node.
//!
//! | file | purpose |
//! | --- | --- |
//! | `health` | decides whether the node may get clients, and names the reason if not |
//! | `metrics` | counters and times for Prometheus |
//! | `vitals` | the numbers that matter first during an incident |
//! | `events`, `session_report` | recent events of the cluster, and sessions that were opened and resumed |
//! | `timeline` | number of clients of each node in the last minutes |
//! | `log` | the filter and the format of the log |
//! | `status_log` | log lines about the state of the cluster |

pub mod client_count_timeline;
pub mod events;
pub mod health;
pub mod latency_and_disk;
pub mod log;
pub mod metrics;
pub mod session_attach_history;
pub mod status_log;
