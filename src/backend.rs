//! Sends signed requests to the application's backend, and interprets its responses. See `src/docs/extend/backend.md`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `endpoint` | posts JSON with a timeout and a concurrency limit, also for `auth = "hook"` |
//! | `concurrency_limit` | adapts that limit to the backend, and decides when a request has timed out |
//! | `suspects` | remembers whose last request has timed out |
//! | `failure_streak` | tracks consecutive failures, for the node's status |
//! | `signature` | signs requests as Standard Webhooks specifies |
//! | `header_file` | adds extra headers, such as `Authorization` |
//! | `credentials` | opens and reloads the secret and header files |
//! | `event_hooks`, `response` | ask the backend about client events, and interpret its responses |
//! | `chat/request/backend_hooks.rs` | makes these requests, after the middleware and the access rule |
//! | `node/webhook.rs` | sends the events of `raft/src/state/cluster/outbox.rs` |

pub(crate) mod concurrency_limit;
pub(crate) mod credentials;
pub(crate) mod endpoint;
pub(crate) mod event_hooks;
pub(crate) mod failure_streak;
pub(crate) mod header_file;
pub(crate) mod response;
pub(crate) mod signature;
pub(crate) mod suspects;
