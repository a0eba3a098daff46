//! Open files: raises the system's limit, and reserves the last ones for the node itself.
//!
//! Reason: each connection is an open file. If clients took the last one, the log could not open its next file, and the
//! node would end. Its clients would then go to another node and end that too.
//!
//! Invariant: a client's connection, or one that proxies its requests, is closed at once if it got one of the last
//! descriptors. The system always assigns the lowest free number, so the number shows how many are in use.

use std::os::{fd::AsRawFd, unix::net::UnixDatagram};

use moim_raft::net::ByteStream;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Number of descriptors that are reserved for the store, the other nodes and operators. It is more than they need, but at
/// most half of the limit.
const RESERVED_FD_COUNT: u64 = 512;
/// The limit that macOS always accepts. Its hard limit is "unlimited", which it may refuse as the soft limit.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the limit as far as the system allows. [`open_file_limit`] returns the result.
pub fn raise_file_limit_quietly() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    if set(maximum).is_err() && open_file_limit() < MACOS_OPEN_MAX {
        set(Some(MACOS_OPEN_MAX)).ok();
    }
}

/// Raises the limit as far as the system allows, and warns if it is still too low for `clients`.
pub fn raise_file_limit(clients: usize) {
    raise_file_limit_quietly();
    let limit = open_file_limit();
    let wanted = clients as u64 + RESERVED_FD_COUNT;
    if limit < wanted {
        tracing::warn!(
            "this process may have only {limit} files open, and each client needs at least one: allow {wanted} for {clients} \
             clients (`ulimit -n`, or LimitNOFILE= in systemd)"
        );
    }
}

/// True if a connection has one of the reserved descriptors.
pub fn uses_reserved_fd(connection: &impl AsRawFd) -> bool {
    let limit = open_file_limit();
    connection.as_raw_fd() as u64 >= limit - RESERVED_FD_COUNT.min(limit / 2)
}

/// The same for a tunnel that has just been opened. A pipe does not show the descriptor of its encrypted connection.
pub(crate) fn tunnel_uses_reserved_fd(tunnel: &ByteStream) -> bool {
    tunnel.tcp().map_or_else(are_client_fds_exhausted, uses_reserved_fd)
}

/// True if the next connection would get one of the reserved descriptors.
pub fn are_client_fds_exhausted() -> bool {
    UnixDatagram::unbound().map_or(true, |next| uses_reserved_fd(&next))
}

/// Number of files that this process may have open.
pub fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
