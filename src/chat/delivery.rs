//! The path from the log to the sockets of this node, and the cleanup when a client is gone.
//!
//! | file | purpose |
//! | --- | --- |
//! | `player` | plays the applied commands, in order |
//! | `seats` | the seats of this node by session, user and room, and the effects that are played to them |
//! | `access_facts` | the facts about a seat for the access rule |
//! | `user_patterns` | the rule for ordinary rooms that a pattern such as `@support` covers |
//! | `read_barriers` | orders the results of reads with a seat's events |
//! | `volatile_events` | events that bypass the log |
//! | `typing_throttle` | the rates of `typing` in crowded rooms |
//! | `expiry_queue` | the rooms that wait for `moim:expired`, and the rate of that event |
//! | `seat_cleanup` | ends seats without a socket, and reports their sessions to the log |
//! | `message_trace` | log lines that trace one message |

mod access_facts;
mod expiry_queue;
pub mod message_trace;
pub mod player;
pub mod read_barriers;
mod seat_cleanup;
pub mod seats;
mod typing_throttle;
pub(crate) mod user_patterns;
mod volatile_events;
