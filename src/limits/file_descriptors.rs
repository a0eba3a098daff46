//! Raises the open file limit, and reserves the last descriptors for the node itself.
//!
//! Each connection is an open file. If clients took the last one, the log could not open its next file and the node
//! would exit. Its clients would then move to another node and bring that down too.
//!
//! Invariant: a client connection, or one that proxies its requests, is closed immediately if it received a reserved
//! descriptor. The system always assigns the lowest free number, so the number shows how many are in use.

use std::os::{fd::AsRawFd, unix::net::UnixDatagram};

use moim_raft::net::ByteStream;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for the store, peers and operators. This is more than they need, and is capped at half the
/// limit.
const RESERVED_FD_COUNT: u64 = 512;
/// A limit that macOS always accepts. Its hard limit is "unlimited", which it may refuse as the soft limit.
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

pub fn uses_reserved_fd(connection: &impl AsRawFd) -> bool {
    let limit = open_file_limit();
    connection.as_raw_fd() as u64 >= limit - RESERVED_FD_COUNT.min(limit / 2)
}

/// Like [`uses_reserved_fd`], for a newly opened tunnel. An encrypted one is a pipe that hides its descriptor.
pub(crate) fn tunnel_uses_reserved_fd(tunnel: &ByteStream) -> bool {
    tunnel.tcp().map_or_else(are_client_fds_exhausted, uses_reserved_fd)
}

/// True if the next connection would get one of the reserved descriptors.
pub fn are_client_fds_exhausted() -> bool {
    UnixDatagram::unbound().map_or(true, |next| uses_reserved_fd(&next))
}

pub fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
