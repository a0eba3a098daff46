//! Parses and normalizes the admin addresses that operators pass to commands.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::{cli::CliError, config::Config};

pub fn default_admin_address() -> SocketAddr {
    Config::default().admin
}

/// Parses a comma-separated list of addresses. A trailing comma is allowed.
///
/// # Errors
/// `Usage` if the list is empty, or an address has no port or an empty host.
pub fn parse_admin_addresses(list: &str) -> Result<Vec<String>, CliError> {
    let entries = list.split(',').map(str::trim).filter(|address| !address.is_empty());
    let addresses = entries.map(normalize_admin_address).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() { Err(invalid_address_error("")) } else { Ok(addresses) }
}

/// Converts a listen address into one that local clients can connect to: an unspecified IP becomes loopback.
pub fn reachable_address(listening: SocketAddr) -> SocketAddr {
    match listening.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listening.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listening.port()).into(),
        _ => listening,
    }
}

/// Returns an address to connect to. Strips the trailing slash that browsers add, and treats a bare port as loopback.
fn normalize_admin_address(address: &str) -> Result<String, CliError> {
    let address = address.trim_end_matches('/');
    if let Ok(port) = address.parse() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string());
    }
    let without_scheme = address.split_once("://").map_or(address, |(_, host_port)| host_port);
    let has_host_and_port =
        without_scheme.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !has_host_and_port {
        return Err(invalid_address_error(address));
    }
    match address.parse() {
        Ok(listening) => Ok(reachable_address(listening).to_string()),
        Err(_) => Ok(address.to_owned()),
    }
}

fn invalid_address_error(text: &str) -> CliError {
    CliError::Usage(format!(
        "the admin address \"{text}\" is not in the form HOST:PORT, such as {}; see --admin",
        default_admin_address()
    ))
}
