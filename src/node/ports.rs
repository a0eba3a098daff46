//! Opens a node's ports, which happens before any other part of the node is created.

use std::{
    io::{
        self,
        ErrorKind::{AddrInUse, AddrNotAvailable, PermissionDenied},
    },
    net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener},
    time::{Duration, Instant},
};

use moim_raft::{Error, Result};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};

use crate::config::Config;

/// How many connections may wait to be accepted. When a node goes away, all its clients hit the others at once, and a
/// client that does not fit retries after a second. The system may allow fewer (`net.core.somaxconn`, 4096).
const LISTEN_BACKLOG: i32 = 4096;

const BIND_RETRY_TIMEOUT: Duration = Duration::from_millis(500);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Standard library listeners, so that they can be opened outside a runtime.
pub struct NodeListeners {
    pub client: TcpListener,
    pub admin: TcpListener,
    pub peer: TcpListener,
}

impl NodeListeners {
    /// Opens the configured ports. `client` and `admin` are those ports if they are already open.
    ///
    /// # Errors
    /// If one of them cannot be opened.
    pub fn open(config: &Config, client: Option<TcpListener>, admin: Option<TcpListener>) -> Result<Self> {
        Ok(Self {
            client: client.map_or_else(|| bind_configured_port("client", config.client), Ok)?,
            admin: admin.map_or_else(|| bind_configured_port("admin", config.admin), Ok)?,
            peer: bind_configured_port("peer", config.peer)?,
        })
    }
}

/// Opens the port for the setting called `name`.
///
/// # Errors
/// The error gives the reason and what to do about it. It is `Unavailable` if it may be transient.
pub fn bind_configured_port(name: &str, address: SocketAddr) -> Result<TcpListener> {
    listen_with_retry(address).map_err(|error| port_open_error(name, address, &error))
}

/// Checks that the new process of an upgrade can open the port for the setting called `name`. If `is_ours`, this
/// process still holds that port number, so only the IP address is tested.
///
/// # Errors
/// The same as for [`bind_configured_port`].
pub fn check_port_can_be_bound(name: &str, address: SocketAddr, is_ours: bool) -> Result<()> {
    const ANY_FREE_PORT: u16 = 0;
    let port = if is_ours { ANY_FREE_PORT } else { address.port() };
    let tried = listen_with_retry(SocketAddr::new(address.ip(), port));
    tried.map(drop).map_err(|error| port_open_error(name, address, &error))
}

fn port_open_error(name: &str, address: SocketAddr, error: &io::Error) -> Error {
    const OUT_OF_RESOURCES_ERRNOS: [Errno; 4] = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    let why = |advice: &str| format!("--{name} {address}: {error}; {advice}");
    match error.kind() {
        PermissionDenied => {
            Error::refused(why("this user may not open ports below 1024: choose another one, or allow it (systemd: \
             AmbientCapabilities=CAP_NET_BIND_SERVICE)"))
        }
        // Some addresses are only assigned a while after boot.
        AddrNotAvailable => Error::unavailable(why(
            "this machine does not have that address: choose one that it has, or 0.0.0.0 for all",
        )),
        AddrInUse => Error::unavailable(why("stop the process using that port, or choose another")),
        _ if Errno::from_io_error(error).is_some_and(|errno| OUT_OF_RESOURCES_ERRNOS.contains(&errno)) => {
            Error::unavailable(why("this machine is out of resources: see its limits on open files and memory"))
        }
        _ => Error::refused(why("choose another address")),
    }
}

/// Also opens the client port on `::1` if `127.0.0.1` reaches it, because `localhost` can mean either. Returns
/// `None` if the machine has no IPv6, or another process listens there.
pub fn open_ipv6_localhost(client: &tokio::net::TcpListener) -> Option<tokio::net::TcpListener> {
    let address = client.local_addr().ok()?;
    let is_local = matches!(address.ip(), IpAddr::V4(ip) if ip.is_unspecified() || ip.is_loopback());
    if !is_local {
        return None;
    }
    match listen_once((Ipv6Addr::LOCALHOST, address.port()).into()) {
        Ok(listener) => into_tokio_listener(listener).ok(),
        Err(error) => {
            tracing::debug!(%error, "the client port does not listen on ::1");
            None
        }
    }
}

/// Opens a port, retrying briefly if it is in use. The previous process may still hold it, and so may a child process
/// that is being spawned and has not yet closed its inherited descriptors.
fn listen_with_retry(address: SocketAddr) -> io::Result<TcpListener> {
    let deadline = Instant::now() + BIND_RETRY_TIMEOUT;
    loop {
        match listen_once(address) {
            Err(e) if e.kind() == AddrInUse && Instant::now() < deadline => std::thread::sleep(BIND_RETRY_DELAY),
            opened => return opened,
        }
    }
}

/// Like `TcpListener::bind`, but with a longer backlog than its fixed 128.
fn listen_once(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(LISTEN_BACKLOG)?;
    Ok(socket.into())
}

pub fn into_tokio_listener(port: TcpListener) -> Result<tokio::net::TcpListener> {
    let served = port.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(port));
    served.map_err(|e| Error::fatal(format!("a port cannot be served: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_port_error_keeps_the_words_that_an_upgrading_predecessor_matches() {
        let error = port_open_error("client", (Ipv6Addr::LOCALHOST, 3000).into(), &Errno::ADDRINUSE.into());
        assert!(error.why().contains(" in use"), "{error}");
    }
}
