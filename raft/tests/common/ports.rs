//! Reserved loopback addresses, at which only this program listens.
//!
//! Each address is reserved by a socket that is bound and never listens. So the kernel gives its port to no other
//! program, even while its node is stopped, and a node can still listen there. Probing a port and closing it again
//! would not work: a child process that is being spawned at that moment has a copy of the socket, and keeps the port
//! for some milliseconds.

#![allow(dead_code, reason = "each program uses its part")]

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr},
    sync::Mutex,
    time::Duration,
};

use tokio::{
    net::{TcpListener, TcpSocket, ToSocketAddrs},
    time::{sleep, timeout},
};

/// Sockets that keep the addresses reserved until the program exits.
static RESERVED_SOCKETS: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());

/// Only Linux lets a listener share its address with a bound socket, so other systems release the port again.
fn keep_reserved(socket: TcpSocket) {
    if cfg!(target_os = "linux") {
        RESERVED_SOCKETS.lock().expect("no panic").push(socket);
    }
}

/// Reserves a port together with the ports at these offsets from it, and returns the former.
pub fn reserve_port_group(offsets: &[u16]) -> u16 {
    loop {
        let port = reserve_address().port();
        let others = offsets.iter().map(|offset| reserve_port(port.checked_add(*offset)?));
        if let Some(others) = others.collect::<Option<Vec<TcpSocket>>>() {
            others.into_iter().for_each(keep_reserved);
            return port;
        }
    }
}

/// Reserves this port. Returns `None` if it is in use.
fn reserve_port(port: u16) -> Option<TcpSocket> {
    let socket = TcpSocket::new_v4().expect("a socket");
    // `SO_REUSEADDR` is set after the bind, because with it the bind would also take a port that another program has
    // reserved.
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok()?;
    socket.set_reuseaddr(true).expect("an option");
    Some(socket)
}

/// Reserves a loopback address.
pub fn reserve_address() -> SocketAddr {
    let socket = TcpSocket::new_v4().expect("a socket");
    // Listeners set this option too, so they may share the port with this socket.
    socket.set_reuseaddr(true).expect("an option");
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
    let address = socket.local_addr().expect("bound");
    keep_reserved(socket);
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
