//! Finds the local node's admin address in its settings file, and the credentials stored next to that file.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use http::{HeaderValue, Method, StatusCode};
use tokio::{net::TcpStream, time::timeout};

use super::{
    AdminClient,
    address::{default_admin_address, reachable_address},
};
use crate::{
    cli::{CliError, http_request::fetch_http_response, print_error},
    config::{Config, Settings},
};

/// The settings that identify the node and its admin port. The rest are ignored, so that a mistake in them cannot lock
/// the operator out.
const READ_SETTINGS: [&str; 6] = ["name", "client", "admin", "advertise-admin", "admin-tokens-file", "admin-tls.cert"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Where a process that may be the local node is listening.
#[derive(Clone, Copy)]
pub enum Listener {
    /// At the address in the node's settings.
    Configured,
    /// At the default address, but not at the configured one.
    Default,
    Absent,
}

pub struct LocalNode {
    config: Config,
    settings_file: PathBuf,
}

impl LocalNode {
    /// # Errors
    /// `Usage` if the file cannot be read, or describes a node on another machine.
    pub fn read(settings_file: &Path) -> Result<Self, CliError> {
        let unusable =
            |why: String| CliError::Usage(format!("{why}. To bypass that file, specify a node with --admin HOST:PORT"));
        let config =
            Settings::read_some(settings_file, &READ_SETTINGS).map_err(|problem| unusable(problem.to_string()))?;
        let ip = config.admin.ip();
        let is_foreign_ip =
            UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable);
        if is_foreign_ip {
            let file = settings_file.display();
            let admin = config.admin;
            return Err(unusable(format!("{file} has the admin address {admin}, but this machine is not {ip}")));
        }
        Ok(Self { config, settings_file: settings_file.to_owned() })
    }

    /// The token file for local commands, if the node requires a token.
    pub fn token_file(&self) -> Option<PathBuf> {
        if self.config.admin_tokens_file.is_some() { self.file_beside_settings("admin.token") } else { None }
    }

    pub fn certificates_file(&self) -> Option<PathBuf> {
        self.file_beside_settings("admin-ca.pem")
    }

    fn file_beside_settings(&self, name: &str) -> Option<PathBuf> {
        Some(self.settings_file.with_file_name(name)).filter(|file| file.exists())
    }

    pub fn address(&self) -> SocketAddr {
        reachable_address(self.config.admin)
    }

    pub async fn find_listener(&self) -> Listener {
        if is_listening(self.address()).await {
            Listener::Configured
        } else if is_listening(default_admin_address()).await {
            Listener::Default
        } else {
            Listener::Absent
        }
    }

    /// Returns the URL where the node responds, or else the configured URL. The two differ while a change to `admin` or
    /// `admin-tls` awaits a reload. `explicit_token` is the token that the operator passed, if any.
    pub async fn responding_url(&self, listener: Listener, explicit_token: Option<HeaderValue>) -> String {
        let mut urls = self.urls_most_likely_first();
        match listener {
            Listener::Configured => {
                for url in &urls {
                    let response = fetch_http_response(Method::GET, url, "/livez", PROBE_TIMEOUT).await;
                    // A new node with `node.take-votes` responds with 503.
                    if matches!(response, Ok((StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE, _))) {
                        return url.clone();
                    }
                }
            }
            Listener::Default => {
                // A different node may be using the default address, so compare names.
                let default = AdminClient::new(&[default_admin_address().to_string()], explicit_token);
                if default.cluster_status().await.is_ok_and(|status| status.node == self.config.name) {
                    return default.to_string();
                }
                print_error(&format!(
                    "a node is listening at {default}, not at {}. To use it, add --admin {default}, and \
                     --admin-token-file if it has tokens",
                    self.address()
                ));
            }
            Listener::Absent => {}
        }
        urls.swap_remove(0)
    }

    /// A certificate is usually issued for the advertised name. Plain HTTP is used only for the node's local address,
    /// so that a token never leaves the machine unencrypted.
    fn urls_most_likely_first(&self) -> Vec<String> {
        let plain = self.address().to_string();
        let secure = format!("https://{}", self.address());
        let advertised = self.config.advertise_admin.iter().map(|name| format!("https://{name}"));
        match self.config.admin_tls.cert {
            Some(_) => advertised.chain([secure, plain]).collect(),
            None => [plain].into_iter().chain(advertised).chain([secure]).collect(),
        }
    }
}

pub async fn is_listening(address: SocketAddr) -> bool {
    matches!(timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}
