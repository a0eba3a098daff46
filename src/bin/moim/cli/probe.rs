//! `moim probe`: the health check of a container, whose image has no HTTP client. It finds the node by the node's own settings.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use clap::Args;
use http::Method;

use super::{CliError, print_stdout, setting_flags::SettingsArgs};
use crate::http_request::fetch_http_response;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(after_help = "Example:\n  moim probe --ready --config moim.toml")]
pub struct ProbeCommand {
    /// Request /readyz instead of /livez
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

impl ProbeCommand {
    /// Tries both ports, because one of them may have TLS, or an address from a flag that only the node has got.
    pub async fn run(self) -> Result<(), CliError> {
        let (config, _) = self.settings.merge_sources()?.explain_full()?;
        let path = if self.ready { "/readyz" } else { "/livez" };
        let mut failures = Vec::new();
        for address in [config.admin, config.client].map(local_address) {
            match fetch_http_response(Method::GET, &address, path, PROBE_TIMEOUT).await {
                Ok((status, body)) if status.is_success() => {
                    print_stdout(&format!("{}\n", String::from_utf8_lossy(&body)));
                    return Ok(());
                }
                Ok((_, body)) => failures.push(format!("{address}: {}", String::from_utf8_lossy(&body))),
                Err(why) => failures.push(why),
            }
        }
        Err(CliError::failed(format!("GET {path} has failed on both ports: {}", failures.join("; "))))
    }
}

/// The address at which this machine reaches a listener.
fn local_address(mut listener: SocketAddr) -> String {
    if listener.ip().is_unspecified() {
        listener.set_ip(if listener.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    listener.to_string()
}
