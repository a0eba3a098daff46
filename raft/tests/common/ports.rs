//! Reserves loopback addresses for this test binary.
//!
//! Each address is held by a socket that is bound but never listens. A node can still listen there, but the kernel
//! gives the port to no other process, even while the node is stopped. Probing a port and closing it would not work,
//! because a child being spawned at that moment inherits the socket and holds the port for a few milliseconds.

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

static RESERVED_SOCKETS: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());

/// Only Linux lets a listener share its address with a bound socket, so elsewhere the port is released.
fn keep_reserved(socket: TcpSocket) {
    if cfg!(target_os = "linux") {
        RESERVED_SOCKETS.lock().expect("no panic").push(socket);
    }
}

/// Reserves a base port and the ports at these offsets from it, and returns the base.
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
    // Unlike port 0, a given port may be another process's reservation, which binding with `SO_REUSEADDR` would share.
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).ok()?;
    socket.set_reuseaddr(true).expect("an option");
    Some(socket)
}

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

/// Listens at an address again, retrying while it is in use. A child that was being spawned when the previous listener
/// closed may still hold a copy of it.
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
