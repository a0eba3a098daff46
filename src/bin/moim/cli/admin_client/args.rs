//! Options of all commands that send requests to nodes, and the choice of the cluster where the options name none.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use http::HeaderValue;
use moim_raft::user_file;
use rustls::ClientConfig;

use super::{AdminClient, address::parse_admin_addresses, local_node::LocalNode};
use crate::{
    cli::{CliError, print_error},
    dev::{RunningDevCluster, running_dev_clusters},
    http_request::trusted_certs,
};

/// Files beside a node's settings file: the token for commands on that machine, and the certificates that they trust.
const LOCAL_TOKEN_FILE: &str = "admin.token";
const LOCAL_CA_FILE: &str = "admin-ca.pem";

/// Options to reach the admin port: addresses, token and trusted certificates.
#[derive(Args, Clone)]
pub struct AdminConnectionArgs {
    /// Admin addresses of nodes; the first that responds is used [env: MOIM_NODES, MOIM_ADMIN] [default: the node of this
    /// machine, or else a running "moim dev"]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    admin: Vec<String>,
    /// Settings of the node of this machine, which have its admin address [env: MOIM_CONFIG] [default: /etc/moim/moim.toml]
    #[arg(long, value_name = "FILE", conflicts_with = "admin")]
    config: Option<PathBuf>,
    /// File with your token, where nodes have admin-tokens-file [env: MOIM_ADMIN_TOKEN_FILE, or the token in MOIM_TOKEN]
    /// [default for the node of this machine: admin.token beside its settings]
    #[arg(long, value_name = "FILE", visible_alias = "token-file")]
    admin_token_file: Option<PathBuf>,
    /// Certificates in PEM to trust for https://HOST:PORT, and no others [env: MOIM_ADMIN_CA] [default: the system's, or
    /// admin-ca.pem beside the settings]
    #[arg(long, value_name = "FILE", visible_alias = "ca-file", value_parser = trusted_certs::read_tls_config)]
    admin_ca: Option<Arc<ClientConfig>>,
}

/// The cluster that a command uses, and how it was chosen.
enum Target {
    Flag(Vec<String>),
    Variable(Vec<String>),
    Dev(RunningDevCluster),
    LocalNode(Box<LocalNode>, SocketAddr),
}

/// The choices of a cluster that a command reports on standard error. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Report {
    Dev,
    LocalNode,
    Variable,
}

impl AdminConnectionArgs {
    /// Opens a client for a command whose output a script may read. Only the choice of `moim dev` is reported.
    ///
    /// # Errors
    /// `Usage` if an address is wrong, or a file cannot be read.
    pub async fn open_client(self) -> Result<AdminClient, CliError> {
        self.open(Report::Dev).await
    }

    /// Like [`AdminConnectionArgs::open_client`], for output that a person reads. Each cluster that was found is reported.
    pub async fn open_client_for_display(self) -> Result<AdminClient, CliError> {
        self.open(Report::LocalNode).await
    }

    /// Like [`AdminConnectionArgs::open_client`], for a command that changes the cluster. Addresses from the environment are
    /// reported too, because another cluster may be meant.
    pub async fn open_client_for_change(self) -> Result<AdminClient, CliError> {
        self.open(Report::Variable).await
    }

    async fn open(self, report: Report) -> Result<AdminClient, CliError> {
        let target = self.choose_target().await?;
        let local_file = |name| match &target {
            Target::LocalNode(node, _) => node.file_beside_settings(name),
            _ => None,
        };
        self.trust_certificates(local_file(LOCAL_CA_FILE))?;
        let authorization = self.read_token(local_file(LOCAL_TOKEN_FILE))?.as_deref().map(bearer_header).transpose()?;
        let addresses = match target {
            Target::Flag(addresses) => addresses,
            Target::Variable(addresses) => {
                if report >= Report::Variable {
                    print_error(&format!("asking {}", addresses.join(",")));
                }
                addresses
            }
            Target::LocalNode(node, address) => {
                let url = node.responding_url(address).await;
                if report >= Report::LocalNode {
                    print_error(&format!("using the node of this machine at {url}"));
                }
                vec![url]
            }
            Target::Dev(dev) => {
                print_error(&format!("using the cluster of \"moim dev\" at {}", dev.first_address()));
                dev.admin_addresses
            }
        };
        Ok(AdminClient { addresses, authorization })
    }

    /// Takes the first of these: a flag, a variable, a node that runs on this machine, and a running `moim dev`.
    async fn choose_target(&self) -> Result<Target, CliError> {
        if !self.admin.is_empty() {
            return Ok(Target::Flag(parse_admin_addresses(&self.admin.join(","))?));
        }
        let configured = |node: LocalNode| {
            let address = node.configured_address();
            Target::LocalNode(node.into(), address)
        };
        if let Some(file) = &self.config {
            return Ok(configured(LocalNode::read(file.clone())?));
        }
        if let Some(list) = variable("MOIM_NODES").or_else(|| variable("MOIM_ADMIN")) {
            return Ok(Target::Variable(parse_admin_addresses(&list)?));
        }
        let node = LocalNode::of_this_machine(variable("MOIM_CONFIG"));
        if let Some(address) = node.listening_address().await {
            return Ok(Target::LocalNode(node.into(), address));
        }
        let mut dev_clusters = running_dev_clusters();
        if dev_clusters.len() > 1 {
            let flags: Vec<_> = dev_clusters.iter().map(|dev| format!("--admin {}", dev.first_address())).collect();
            return Err(CliError::Usage(format!("\"moim dev\" runs more than once; choose {}", flags.join(" or "))));
        }
        Ok(dev_clusters.pop().map_or_else(|| configured(node), Target::Dev))
    }

    fn trust_certificates(&self, local_file: Option<PathBuf>) -> Result<(), CliError> {
        let read = |source: &str, file: &str| {
            trusted_certs::read_tls_config(file).map_err(|why| CliError::Usage(format!("{source}: {why}")))
        };
        let trusted = match (&self.admin_ca, variable("MOIM_ADMIN_CA"), local_file) {
            (Some(given), ..) => given.clone(),
            (None, Some(file), _) => read("MOIM_ADMIN_CA", &file)?,
            (None, None, Some(file)) => read(&file.to_string_lossy(), &file.to_string_lossy())?,
            (None, None, None) => return Ok(()),
        };
        trusted_certs::set_cli_tls_config(trusted);
        Ok(())
    }

    fn read_token(&self, local_file: Option<PathBuf>) -> Result<Option<String>, CliError> {
        let named_file = self.admin_token_file.clone().or_else(|| variable("MOIM_ADMIN_TOKEN_FILE").map(PathBuf::from));
        let token = match (named_file, variable("MOIM_TOKEN"), local_file) {
            (Some(file), ..) => read_admin_token_file(&file)
                .map_err(|why| format!("--admin-token-file {}: {why}", user_file::redacted_path(&file))),
            (None, Some(token), _) => Ok(token),
            (None, None, Some(file)) => read_admin_token_file(&file).map_err(|why| {
                format!("{}: {why}. Use sudo, or name your own token with --admin-token-file", file.display())
            }),
            (None, None, None) => return Ok(None),
        };
        token.map(Some).map_err(CliError::Usage)
    }
}

/// The value of an environment variable. An empty one counts as not set.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Reads the token from the first line of a file. The second line may be the one for `admin-tokens-file`, as
/// `moim token admin` writes them.
fn read_admin_token_file(file: &Path) -> Result<String, String> {
    let text = user_file::read(file).and_then(|content| user_file::text(&content))?;
    let token = text.lines().map(user_file::extract_bare_secret).find(|line| !line.is_empty());
    token.map(str::to_owned).ok_or_else(|| "it is empty; \"moim token admin\" writes a token".to_owned())
}

fn bearer_header(token: &str) -> Result<HeaderValue, CliError> {
    let value = HeaderValue::from_str(&format!("Bearer {}", user_file::extract_bare_secret(token)));
    let mut value = value.map_err(|_| CliError::Usage("a token has no spaces and no control characters".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}
