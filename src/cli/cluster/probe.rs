//! `moim probe`: the health check for container images without an HTTP client. It finds the node through its settings.

use std::{net::SocketAddr, path::Path, time::Duration};

use clap::Args;
use http::Method;

use crate::{
    cli::{
        CliError, admin_client::address::reachable_address, http_request::fetch_http_response, print_error,
        print_stdout,
    },
    config::{Config, Settings, value::public_address},
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(after_help = "Example:\n  moim probe --ready --config moim.toml")]
pub struct ProbeCommand {
    /// Request /readyz instead of /livez
    #[arg(long)]
    ready: bool,
    /// The node's settings file
    #[arg(long, short, value_name = "FILE", env = "MOIM_CONFIG")]
    config: Option<String>,
    /// The node's admin address
    #[arg(long, value_name = "ADDR", env = "MOIM_ADMIN")]
    admin: Option<String>,
    /// The node's client address
    #[arg(long, value_name = "ADDR", env = "MOIM_CLIENT")]
    client: Option<String>,
}

impl ProbeCommand {
    /// Tries both ports, because either may use TLS or have been moved by a flag that only the node saw.
    pub async fn run(self) -> Result<(), CliError> {
        let config = self.config.filter(|file| !file.is_empty()).and_then(read_addresses).unwrap_or_default();
        let path = if self.ready { "/readyz" } else { "/livez" };
        let mut failures = Vec::new();
        for address in [address_of(self.admin, config.admin)?, address_of(self.client, config.client)?] {
            match fetch_http_response(Method::GET, &address, path, PROBE_TIMEOUT).await {
                Ok((status, body)) if status.is_success() => {
                    print_stdout(&format!("{}\n", String::from_utf8_lossy(&body)));
                    return Ok(());
                }
                Ok((_, body)) => failures.push(format!("{address}: {}", String::from_utf8_lossy(&body))),
                Err(why) => failures.push(why),
            }
        }
        let failures = failures.join("; ");
        Err(CliError::failed(format!("GET {path} over plain HTTP has failed on both ports: {failures}")))
    }
}

/// Reads only the two addresses. A mistake in a shared file must not make all running nodes unhealthy.
fn read_addresses(file: String) -> Option<Config> {
    let read = Settings::read_some(Path::new(&file), &["admin", "client"]);
    read.inspect_err(|problem| print_error(&format!("the settings file is ignored: {problem}"))).ok()
}

/// Returns the local address of a port. A non-empty `flag` overrides the `configured` address.
fn address_of(flag: Option<String>, configured: SocketAddr) -> Result<String, CliError> {
    let listener = match flag {
        Some(text) if !text.is_empty() => public_address::parse(&text).map_err(CliError::Usage)?,
        _ => configured,
    };
    Ok(reachable_address(listener).to_string())
}
