//! Changes and events that come from an operator or the application rather than from a client.
//!
//! | file | purpose |
//! | --- | --- |
//! | `commit_change` | writes a command to the log, and waits until it is played |
//! | `post_message` | validates a message, and builds its command |
//! | `emit` | sends an event to sockets on all nodes, bypassing the log |

pub mod commit_change;
pub mod emit;
pub mod post_message;
