//! Hashes a session's secret, the `pid`. The log stores only the hash.

use moim_raft::command::PidHash;
use sha2::{Digest, Sha256};

pub fn of_chat(pid: &str) -> PidHash {
    Sha256::digest(pid.as_bytes()).into()
}

/// Differs from the chat's hash, so that a session admitted by the chat cannot skip a worker's middleware.
pub fn of_worker(pid: &str) -> PidHash {
    Sha256::new().chain_update("pid of a socket that a worker serves: ").chain_update(pid).finalize().into()
}
