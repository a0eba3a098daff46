//! Admin addresses, as operators write them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::{cli::CliError, config::Config};

/// The default of the setting `admin`.
pub fn default_admin_address() -> SocketAddr {
    Config::default().admin
}

/// Reads a list of addresses. A comma at its end names no further node.
///
/// # Errors
/// `Usage` if the list is empty, or an address has no port or an empty host.
pub fn parse_admin_addresses(list: &str) -> Result<Vec<String>, CliError> {
    let entries = list.split(',').map(str::trim).filter(|address| !address.is_empty());
    let addresses = entries.map(normalize_admin_address).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() { Err(invalid_address_error("")) } else { Ok(addresses) }
}

/// The address at which a listener is reached from its own machine: loopback, if it listens on every address.
pub fn reachable_address(listening: SocketAddr) -> SocketAddr {
    match listening.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listening.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listening.port()).into(),
        _ => listening,
    }
}

/// Returns an address to connect to, without the trailing slash that a browser adds. A port alone is on loopback.
fn normalize_admin_address(address: &str) -> Result<String, CliError> {
    let address = address.trim_end_matches('/');
    if let Ok(port) = address.parse() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string());
    }
    let host_port = address.split_once("://").map_or(address, |(_, host_port)| host_port).rsplit_once(':');
    if host_port.is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err()) {
        return Err(invalid_address_error(address));
    }
    Ok(address.parse().map_or_else(|_| address.to_owned(), |listening| reachable_address(listening).to_string()))
}

fn invalid_address_error(text: &str) -> CliError {
    CliError::Usage(format!(
        "the admin address \"{text}\" is not in the form HOST:PORT, such as {}; see --admin",
        default_admin_address()
    ))
}
