//! Resolves a name that stands for a whole group of nodes, as in DNS-based service discovery.

use std::net::SocketAddr;

use super::host_and_port;

/// The known addresses of `HOST:PORT`. Never waits, but starts a lookup if one is due.
pub(crate) fn all_addresses(address: &str) -> Vec<SocketAddr> {
    let Ok((host, port)) = host_and_port(address) else { return Vec::new() };
    host.refresh();
    host.sorted_addresses().into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
}
