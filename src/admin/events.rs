//! Routes that carry events between the cluster and the application: emits, the event stream, the webhook and worker
//! links.

pub mod emit;
pub mod event_stream;
pub mod webhook;
pub mod worker_link;
