//! The address that a node advertises if its `peer` setting names none, so that all machines of a group can share one file.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use moim_raft::{Error, Result, internal::all_addresses, resolver};

use crate::config::Config;

/// The `host:port` at which the other nodes reach this one: the configured address, or else the source address of the route to
/// `join`.
///
/// # Errors
/// `Unavailable` if `join` leads to no other machine, as while a name server is down.
pub(crate) async fn advertised_peer_address(config: &Config) -> Result<String> {
    if config.advertise_peer.is_some() || !config.peer.ip().is_unspecified() {
        return Ok(config.peer_address());
    }
    for name in &config.join {
        resolver::wait_for_first_lookup(name).await;
        let mut sources = all_addresses(name).into_iter().filter_map(|target| source_address(config.peer.ip(), target));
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

/// The address from which a socket that is bound to `any` reaches `target`. Connecting a UDP socket sends nothing.
fn source_address(any: IpAddr, target: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip().to_canonical())
}
