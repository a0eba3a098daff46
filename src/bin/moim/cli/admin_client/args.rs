//! Options of all commands that send requests to nodes: addresses, token and trusted certificates.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use http::HeaderValue;
use moim_raft::user_file;
use rustls::ClientConfig;

use super::AdminClient;
use crate::{
    cli::{CliError, print_error},
    http_request::trusted_certs,
};

/// Admin address that is used if none is given.
const DEFAULT_ADMIN_ADDRESS: &str = "127.0.0.1:3100";

/// Options to reach the admin port: addresses, token and trusted certificates. Environment variables can replace the
/// first two.
#[derive(Args, Clone)]
pub struct AdminConnectionArgs {
    /// Admin addresses of nodes; the first that responds is used [env: MOIM_NODES, MOIM_ADMIN] [default:
    /// 127.0.0.1:3100]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    admin: Vec<String>,
    /// File with your token, where nodes have admin-tokens-file [env: MOIM_ADMIN_TOKEN_FILE, or the token in MOIM_TOKEN]
    #[arg(long, value_name = "FILE", visible_alias = "token-file")]
    admin_token_file: Option<PathBuf>,
    /// Certificates in PEM to trust for https://HOST:PORT, and no others [env: MOIM_ADMIN_CA] [default: this machine's]
    #[arg(long, value_name = "FILE", visible_alias = "ca-file", value_parser = trusted_certs::read_tls_config)]
    admin_ca: Option<Arc<ClientConfig>>,
}

impl AdminConnectionArgs {
    /// # Errors
    /// `Usage` if the file with the token cannot be read, or is empty.
    pub fn open_client(self) -> Result<AdminClient, CliError> {
        let variable = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let named = || variable("MOIM_ADMIN_CA").map(|file| trusted_certs::read_tls_config(&file)).transpose();
        let trusted = self.admin_ca.map_or_else(named, |given| Ok(Some(given)));
        let trusted = trusted.map_err(|why| CliError::Usage(format!("MOIM_ADMIN_CA: {why}")))?;
        trusted.into_iter().for_each(trusted_certs::set_cli_tls_config);
        let from_environment = || variable("MOIM_NODES").or_else(|| variable("MOIM_ADMIN"));
        let named = match self.admin.is_empty() {
            true => from_environment()
                .unwrap_or_else(|| DEFAULT_ADMIN_ADDRESS.to_owned())
                .split(',')
                .map(str::to_owned)
                .collect(),
            false => self.admin,
        };
        let file = self.admin_token_file.or_else(|| variable("MOIM_ADMIN_TOKEN_FILE").map(PathBuf::from));
        let token = match file {
            Some(file) => Some(read_admin_token_file(&file)?),
            None => variable("MOIM_TOKEN"),
        };
        let authorization = token.map(|token| bearer_header(&token)).transpose()?;
        // A comma at the end names no further node.
        let named = named.iter().map(|address| address.trim()).filter(|address| !address.is_empty());
        let addresses = named.map(normalize_admin_address).collect::<Result<Vec<_>, _>>()?;
        if addresses.is_empty() { Err(invalid_address_error("")) } else { Ok(AdminClient { addresses, authorization }) }
    }

    /// Like [`AdminConnectionArgs::open_client`], for a command that changes the cluster. If the command line names no address,
    /// the addresses are printed first: they come from the environment, and another cluster may be meant.
    pub fn open_client_for_change(self) -> Result<AdminClient, CliError> {
        let is_named = !self.admin.is_empty();
        let admin = self.open_client()?;
        if !is_named {
            print_error(&format!("asking {admin}"));
        }
        Ok(admin)
    }
}

/// Reads the token from the first line of a file. The second line may be the one for `admin-tokens-file`, as
/// `moim token admin` writes them.
fn read_admin_token_file(file: &Path) -> Result<String, CliError> {
    let problem =
        |why: String| CliError::Usage(format!("--admin-token-file {}: {why}", user_file::redacted_path(file)));
    let text = user_file::read(file).and_then(|content| user_file::text(&content)).map_err(problem)?;
    let token = text.lines().map(user_file::extract_bare_secret).find(|line| !line.is_empty());
    token.map(str::to_owned).ok_or_else(|| problem("it is empty; \"moim token admin\" writes a token".to_owned()))
}

fn bearer_header(token: &str) -> Result<HeaderValue, CliError> {
    let value = HeaderValue::from_str(&format!("Bearer {}", user_file::extract_bare_secret(token)));
    let mut value = value.map_err(|_| CliError::Usage("a token has no spaces and no control characters".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Returns an address to connect to, without the trailing slash that a browser adds. A node that listens on every
/// address is reached through loopback, and so is a port alone.
///
/// # Errors
/// `Usage` if the address has no port, or an empty host.
fn normalize_admin_address(address: &str) -> Result<String, CliError> {
    let address = address.trim_end_matches('/');
    if let Ok(port) = address.parse() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string());
    }
    let host_port = address.split_once("://").map_or(address, |(_, host_port)| host_port).rsplit_once(':');
    if host_port.is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err()) {
        return Err(invalid_address_error(address));
    }
    Ok(match address.parse::<SocketAddr>() {
        Ok(listening) if listening.ip().is_unspecified() => {
            let host: IpAddr =
                if listening.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
            SocketAddr::new(host, listening.port()).to_string()
        }
        _ => address.to_owned(),
    })
}

fn invalid_address_error(text: &str) -> CliError {
    CliError::Usage(format!(
        "the admin address \"{text}\" is no HOST:PORT, such as {DEFAULT_ADMIN_ADDRESS}; see --admin"
    ))
}
