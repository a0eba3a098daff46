//! The path from the log to the sockets of this node, and the cleanup when a client is gone.
//!
//! | file | purpose |
//! | --- | --- |
//! | `player` | plays the applied commands, in order |
//! | `seats` | the seats of this node by session, user and room, and the effects that are played to them |
//! | `seat` | the queue between the player and one socket |
//! | `access_facts` | the facts about a seat for the access rule |
//! | `user_patterns` | the rule for ordinary rooms that a pattern such as `@support` covers |
//! | `read_barriers` | orders the results of reads with a seat's events |
//! | `volatile_events` | events that bypass the log |
//! | `typing_throttle` | the rates of `typing` in crowded rooms |
//! | `expiry_queue` | the rooms that wait for `moim:expired`, and the rate of that event |
//! | `graceful_close` | closes a transport gracefully, without losing an ack |
//! | `seat_cleanup`, `lost_sessions` | ends seats without a socket, and reports their sessions to the log |
//! | `message_trace` | log lines that trace one message |

mod access_facts;
mod expiry_queue;
pub(crate) mod graceful_close;
pub mod lost_sessions;
pub mod message_trace;
pub mod player;
pub mod read_barriers;
pub mod seat;
mod seat_cleanup;
pub mod seats;
mod typing_throttle;
pub(crate) mod user_patterns;
mod volatile_events;
