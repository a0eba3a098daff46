//! Routes for monitoring the cluster: status, probes, metrics and the dashboard.

mod chat_summary;
pub mod client_count_history;
pub mod dashboard_page_and_cors;
pub mod deploy_summary;
pub mod operation_list;
pub mod status;
#[doc(hidden)]
pub mod status_types;
mod voter_warnings;
mod worker_metrics;
mod worker_warnings;
