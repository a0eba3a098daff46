//! Changes and events that no client sends: those of an operator, and those of an application.
//!
//! | file | purpose |
//! | --- | --- |
//! | `commit_change` | writes a command to the log, and waits until it is played |
//! | `post_message` | checks a message, and makes its command |
//! | `emit` | sends an event to sockets on all nodes, without the log |

pub mod commit_change;
pub mod emit;
pub mod post_message;
