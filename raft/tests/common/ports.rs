//! Reserved loopback addresses, at which only this program listens.
//!
//! Each address is reserved by a socket that is bound and never listens. So the kernel gives its port to no other
//! program, even while its node is stopped, and a node can still listen there. Probing a port and closing it again
//! would not work: a child process that is being spawned at that moment has a copy of the socket, and keeps the port
//! for some milliseconds.

#![allow(dead_code, reason = "each program uses its part")]

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    os::fd::OwnedFd,
    sync::Mutex,
    time::Duration,
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt};
use tokio::{
    net::{TcpListener, ToSocketAddrs},
    time::{sleep, timeout},
};

/// Sockets that keep the addresses reserved until the program exits.
static RESERVED_SOCKETS: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Reserves a port together with the ports at these offsets from it, and returns the former.
pub fn reserve_port_group(offsets: &[u16]) -> u16 {
    loop {
        let port = reserve_address().port();
        let others = offsets.iter().map(|offset| reserve_port(port.checked_add(*offset)?));
        if let Some(others) = others.collect::<Option<Vec<OwnedFd>>>() {
            RESERVED_SOCKETS.lock().expect("no panic").extend(others);
            return port;
        }
    }
}

/// Reserves this port. Returns `None` if it is in use.
fn reserve_port(port: u16) -> Option<OwnedFd> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).expect("a socket");
    // `SO_REUSEADDR` is set after the bind, because with it the bind would also take a port that another program has
    // reserved.
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).ok()?;
    sockopt::set_socket_reuseaddr(&socket, true).expect("an option");
    Some(socket)
}

/// Reserves a loopback address.
pub fn reserve_address() -> SocketAddr {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).expect("a socket");
    // Listeners set this option too, so they may share the port with this socket.
    sockopt::set_socket_reuseaddr(&socket, true).expect("an option");
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = getsockname(&socket).expect("bound").try_into().expect("an internet address");
    RESERVED_SOCKETS.lock().expect("no panic").push(socket);
    address
}

pub fn reserve_addresses(count: usize) -> Vec<SocketAddr> {
    (0..count).map(|_| reserve_address()).collect()
}

/// Listens at an address again, and retries while it is in use. The previous listener is closed, but a child process
/// that was being spawned at that moment may still have a copy of it.
pub async fn listen(address: impl ToSocketAddrs) -> TcpListener {
    let free = async {
        loop {
            match TcpListener::bind(&address).await {
                Err(e) if e.kind() == ErrorKind::AddrInUse => sleep(Duration::from_millis(1)).await,
                listener => return listener.expect("a port"),
            }
        }
    };
    timeout(Duration::from_secs(120), free).await.expect("nobody else listens there")
}
