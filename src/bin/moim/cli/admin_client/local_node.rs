//! The node of this machine: its admin address according to its settings file, and the credentials beside that file.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use http::{Method, StatusCode};
use moim::config::{Config, Settings};
use tokio::{net::TcpStream, time::timeout};

use super::address::{DEFAULT_ADMIN_ADDRESS, reachable_address};
use crate::{
    cli::{CliError, print_error, setting_flags::INSTALLED_SETTINGS_FILE},
    http_request::fetch_http_response,
};

/// Settings that say how the admin port is reached. No others are read, so that a mistake in them does not lock the operator out.
const ADMIN_PORT_SETTINGS: [&str; 3] = ["admin", "advertise-admin", "admin-tls.cert"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub struct LocalNode {
    config: Config,
    settings_file: Option<PathBuf>,
}

impl LocalNode {
    /// Reads the node's settings from this file.
    pub fn read(file: PathBuf) -> Result<Self, CliError> {
        Ok(Self { config: Settings::read_some(&file, &ADMIN_PORT_SETTINGS)?, settings_file: Some(file) })
    }

    /// Reads the file of `MOIM_CONFIG`, or that of the package. Without a usable file, the node has the default address.
    pub fn of_this_machine(variable: Option<String>) -> Self {
        let unconfigured = Self { config: Config::default(), settings_file: None };
        let file = match variable {
            Some(file) => PathBuf::from(file),
            None if matches!(Path::new(INSTALLED_SETTINGS_FILE).try_exists(), Ok(false)) => return unconfigured,
            None => PathBuf::from(INSTALLED_SETTINGS_FILE),
        };
        Self::read(file).unwrap_or_else(|why| {
            print_error(&format!("warning: the node's admin address is not known: {why}"));
            unconfigured
        })
    }

    /// A file of this name beside the settings file, if there is one.
    pub fn file_beside_settings(&self, name: &str) -> Option<PathBuf> {
        self.settings_file
            .as_deref()
            .and_then(Path::parent)
            .map(|folder| folder.join(name))
            .filter(|file| file.exists())
    }

    /// The address that the settings give the admin port.
    pub fn configured_address(&self) -> SocketAddr {
        reachable_address(self.config.admin)
    }

    /// The address at which the node listens now, if it runs. A node keeps the default address until it has read a file that
    /// was edited since its start.
    pub async fn listening_address(&self) -> Option<SocketAddr> {
        for address in [self.configured_address(), DEFAULT_ADMIN_ADDRESS] {
            if matches!(timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_))) {
                return Some(address);
            }
        }
        None
    }

    /// The URL at which the admin port at `address` responds, or else the URL that the settings describe. They differ while
    /// a change of `admin-tls` waits for a reload.
    pub async fn responding_url(&self, address: SocketAddr) -> String {
        let mut urls = self.urls(address);
        if self.settings_file.is_some() {
            for url in &urls {
                if matches!(
                    fetch_http_response(Method::GET, url, "/livez", PROBE_TIMEOUT).await,
                    Ok((StatusCode::OK, _))
                ) {
                    return url.clone();
                }
            }
        }
        urls.swap_remove(0)
    }

    /// The possible URLs, the most likely first. A certificate usually has the advertised name. Plain HTTP goes only to the
    /// node's own address, so that a token does not leave the machine in the clear.
    fn urls(&self, address: SocketAddr) -> Vec<String> {
        let (plain, secure) = (address.to_string(), format!("https://{address}"));
        let advertised = self.config.advertise_admin.iter().map(|name| format!("https://{name}"));
        match self.config.admin_tls.cert {
            Some(_) => advertised.chain([secure, plain]).collect(),
            None => [plain].into_iter().chain(advertised).chain([secure]).collect(),
        }
    }
}
