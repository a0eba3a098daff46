//! Name resolution for all outgoing connections of the process: to other nodes, to the application, and for keys.
//!
//! A name server may be slow or dead, often at the same time as a node. Once a host has had an address, connections
//! therefore no longer depend on a lookup. Invariants:
//!
//! - A host keeps its last good addresses until a lookup returns others. A failing name server changes nothing.
//! - A host has at most one pending lookup, because the C library cannot cancel one.
//! - Each connection starts a lookup, and dials any new address from it too, so that it follows a host that moves.

pub(crate) mod all_addresses;
mod host;
mod lookup_state;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::net::TcpStream;

pub use self::{
    host::{Host, Remote},
    lookup_state::LookupProblem,
};

/// Addresses by host name.
pub type KnownAddresses = BTreeMap<String, Vec<IpAddr>>;

/// Every name that this process has used. Names come from its settings and its cluster's members, so they are bounded.
static HOSTS: Mutex<BTreeMap<String, Host>> = Mutex::new(BTreeMap::new());

/// The host with this name or IP address. It counts as in use while it is held, and for a while after this call.
pub fn host(name: &str) -> Host {
    if let Ok(address) = name.trim_matches(['[', ']']).parse() {
        return Host::at_address(address);
    }
    let host = registered_host(name);
    host.record_use();
    host
}

/// Parses `HOST:PORT`.
///
/// # Errors
/// If it has no port.
pub fn host_and_port(address: &str) -> io::Result<(Host, u16)> {
    let parts = address.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    let (name, port) =
        parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "it is not in the form HOST:PORT"))?;
    Ok((host(name), port))
}

/// Connects to the node at `HOST:PORT`. The caller sets the timeout.
///
/// # Errors
/// If the name has no address, or no address accepts the connection.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    // A scoped address such as `[fe80::1%2]:3200` parses only together with its port.
    if let Ok(address) = address.parse::<SocketAddr>() {
        return TcpStream::connect(address).await;
    }
    let (host, port) = host_and_port(address)?;
    host.connect(port, Remote::Verified).await
}

/// See [`Host::wait_for_first_lookup`].
pub async fn wait_for_first_lookup(address: &str) {
    if let Ok((host, _)) = host_and_port(address) {
        host.wait_for_first_lookup().await;
    }
}

/// True if the name in `HOST:PORT` [is unresolved](Host::is_unresolved), so that a failed connection says nothing about
/// the host.
pub fn is_unresolved(address: &str) -> bool {
    host_and_port(address).is_ok_and(|(host, _)| host.is_unresolved())
}

/// Looks up each name in use whose addresses are due for a refresh. Call it periodically.
pub fn refresh() {
    hosts_in_use().iter().for_each(Host::refresh);
}

/// The names in use whose lookups are slow or fail.
pub fn problems() -> Vec<LookupProblem> {
    hosts_in_use().iter().filter_map(Host::problem).collect()
}

/// The addresses of the names in use, for the next start of this node.
pub fn known_addresses() -> KnownAddresses {
    let hosts = hosts_in_use().into_iter().map(|host| (host.name().to_owned(), host.sorted_addresses()));
    hosts.filter(|(_, addresses)| !addresses.is_empty()).collect()
}

/// Assigns these addresses to the names that have none yet.
pub fn add_known_addresses(known: &KnownAddresses) {
    known.iter().for_each(|(name, addresses)| registered_host(name).set_initial_addresses(addresses));
}

fn registered_host(name: &str) -> Host {
    HOSTS.lock().entry(name.to_owned()).or_insert_with(|| Host::named(name, Arc::new(system_lookup))).clone()
}

fn system_lookup(name: &str) -> io::Result<Vec<SocketAddr>> {
    let any_port = 0_u16;
    Ok((name, any_port).to_socket_addrs()?.collect())
}

fn hosts_in_use() -> Vec<Host> {
    HOSTS.lock().values().filter(|host| host.is_in_use()).cloned().collect()
}
