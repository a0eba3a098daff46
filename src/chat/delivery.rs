//! Delivers the log's effects to this node's sockets, and cleans up after departed clients. A *seat* is the ordered
//! queue in front of a socket.
//!
//! | file | purpose |
//! | --- | --- |
//! | `player` | plays the applied commands, in order |
//! | `seats` | indexes this node's seats by session, user and room, and writes effects to them |
//! | `access_facts` | collects a seat's inputs to the access rule |
//! | `user_patterns` | access to ordinary rooms that match a user pattern such as `@support` |
//! | `profile_visibility` | decides what other users see of a profile |
//! | `read_barriers` | orders the results of reads with a seat's events |
//! | `volatile_events` | events that bypass the log |
//! | `typing_throttle` | rate-limits `typing` in crowded rooms |
//! | `presence_budget` | rate-limits `online` and `offline`, and merges the excess into `moim:members` |
//! | `expiry_queue` | queues and rate-limits `moim:expired` |
//! | `seat_cleanup` | ends seats without a socket, and reports their sessions to the log |
//! | `message_trace` | log lines that trace one message |

mod access_facts;
mod expiry_queue;
pub mod message_trace;
pub mod player;
mod presence_budget;
mod profile_visibility;
pub mod read_barriers;
mod seat_cleanup;
pub mod seats;
mod typing_throttle;
pub(crate) mod user_patterns;
mod volatile_events;
