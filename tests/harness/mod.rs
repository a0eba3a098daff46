//! Helpers for the test programs in Rust. Each of them includes these modules.

#![allow(dead_code, reason = "each test program uses a part of it")]

pub mod binary;
pub mod client_port;
pub mod http;
pub mod in_process_node;
#[path = "../../raft/tests/common/ports.rs"]
pub mod ports;

use std::time::Duration;

/// Timeout of each wait, which only ends a test that hangs. Nothing here takes that long, even on a busy machine.
pub const TEST_WAIT_TIMEOUT: Duration = Duration::from_secs(120);
