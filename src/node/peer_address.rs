//! Finds the address that a node advertises if its `peer` setting names none, so that machines can share one file.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use moim_raft::{Error, Result, internal::resolve_all};

use crate::config::Config;

/// The route does not depend on the port, but a socket cannot connect to port 0.
const DISCARD_PORT: u16 = 9;

/// Returns the `host:port` that other nodes use to reach this one: the configured address, or else the source address
/// of the route to `join`.
///
/// # Errors
/// `Unavailable` if `join` leads to no other machine, for example while a name server is down.
pub(crate) async fn advertised_peer_address(config: &Config) -> Result<String> {
    if config.advertise_peer.is_some() || !config.peer.ip().is_unspecified() {
        return Ok(config.peer_address());
    }
    for name in &config.join {
        let mut sources = resolve_all(name).await.into_iter().filter_map(|target| source_address(config.peer, target));
        if let Some(ip) = sources.find(|ip| !ip.is_loopback()) {
            return Ok(SocketAddr::new(ip, config.peer.port()).to_string());
        }
    }
    Err(Error::unavailable(format!(
        "this node cannot tell its own address, because --join {} has no address that leads to another machine: check \
         that name, or set --advertise-peer",
        config.join.join(",")
    )))
}

/// The source address of the route to `target`, in `peer`'s address family. Connecting a UDP socket sends nothing.
fn source_address(peer: SocketAddr, target: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((peer.ip(), 0)).ok()?;
    socket.connect((target, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}
