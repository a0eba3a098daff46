//! Signed requests to the application's backend, and its verdicts. `src/docs/extend/backend.md` is the guide.
//!
//! | file | purpose |
//! | --- | --- |
//! | `endpoint` | posts JSON with a timeout and a concurrency limit, also for `auth = "hook"` |
//! | `failure_streak` | the requests that have failed in a row, for the node's status |
//! | `signature` | the secrets, and the headers of Standard Webhooks |
//! | `header_file` | further headers, such as `Authorization` |
//! | `credentials` | opens and reloads the files of both |
//! | `event_hooks`, `response` | requests about the events of clients; what each response means |
//! | `chat/request/backend_hooks.rs` | makes these requests, after the middleware and the access rule |
//! | `node/webhook.rs` | sends the events of `raft/src/state/cluster/outbox.rs` |

pub(crate) mod credentials;
pub(crate) mod endpoint;
pub(crate) mod event_hooks;
pub(crate) mod failure_streak;
pub(crate) mod header_file;
pub(crate) mod response;
pub(crate) mod signature;
