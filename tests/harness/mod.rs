//! Helpers shared by the Rust test binaries, each of which includes this module.

#![allow(dead_code, reason = "each test program uses a part of it")]

pub mod binary;
pub mod client_port;
pub mod http;
pub mod in_process_node;
#[path = "../../raft/tests/common/open_file_limit.rs"]
mod open_file_limit;
#[path = "../../raft/tests/common/ports.rs"]
pub mod ports;
#[path = "../../raft/tests/common/signals.rs"]
pub mod signals;

use std::time::Duration;

/// Timeout for every wait. Only a test that hangs should reach it, even on a busy machine.
pub const TEST_WAIT_TIMEOUT: Duration = Duration::from_secs(120);
