//! The options shared by all commands that call the admin API: addresses, token and trusted certificates.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use http::HeaderValue;
use moim_raft::user_file;
use rustls::ClientConfig;

use super::{
    AdminClient,
    address::{default_admin_address, parse_admin_addresses},
    target::{Caller, Target, find_target, read_target},
};
use crate::cli::{CliError, dev::running_dev_clusters, http_request::trusted_certs, print_error};

/// Options to reach the admin port: addresses, token and trusted certificates.
#[derive(Args, Clone, Default)]
pub struct AdminConnectionArgs {
    /// Node admin addresses; the first that responds is used [env: MOIM_NODES, MOIM_ADMIN] [default: the local node, or
    /// else a running "moim dev"]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',')]
    admin: Vec<String>,
    /// Settings file to read the local node's admin address from [env: MOIM_CONFIG] [default: /etc/moim/moim.toml]
    #[arg(long, value_name = "FILE", conflicts_with = "admin")]
    config: Option<PathBuf>,
    /// File containing your token, if the nodes set admin-tokens-file [env: MOIM_ADMIN_TOKEN_FILE, or the token in
    /// MOIM_TOKEN] [default for the local node: admin.token next to its settings file]
    #[arg(long, value_name = "FILE", visible_alias = "token-file")]
    admin_token_file: Option<PathBuf>,
    /// Trust only these PEM certificates for https://HOST:PORT [env: MOIM_ADMIN_CA] [default: the system's, or
    /// admin-ca.pem next to the settings file]
    #[arg(long, value_name = "FILE", visible_alias = "ca-file", value_parser = trusted_certs::read_tls_config)]
    admin_ca: Option<Arc<ClientConfig>>,
}

/// Why a command opens a client. Each later variant prints more on standard error about which cluster was chosen.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Read,
    Display,
    Change,
}

impl AdminConnectionArgs {
    /// Opens a client for a command whose output a script may parse. Prints a note only if `moim dev` is chosen.
    ///
    /// # Errors
    /// `Usage` if an address is invalid or a file cannot be read.
    pub async fn open_client(self) -> Result<AdminClient, CliError> {
        self.open(Purpose::Read).await
    }

    /// Like [`AdminConnectionArgs::open_client`], for output that a person reads. Mentions every cluster it finds.
    pub async fn open_client_for_display(self) -> Result<AdminClient, CliError> {
        self.open(Purpose::Display).await
    }

    /// Like [`AdminConnectionArgs::open_client`], for a command that changes the cluster. Also prints addresses taken
    /// from the environment, in case the operator meant another cluster.
    pub async fn open_client_for_change(self) -> Result<AdminClient, CliError> {
        self.open(Purpose::Change).await
    }

    pub async fn finds_dev_cluster(&self) -> bool {
        // A token file that cannot be read still shows that the operator meant to pass a token.
        let has_token = !matches!(self.explicit_token(), Ok(None));
        let caller = Caller { has_token, changes_cluster: true };
        matches!(self.choose_target(caller).await, Ok(Target::Dev(_)))
    }

    async fn open(self, purpose: Purpose) -> Result<AdminClient, CliError> {
        let mut authorization = self.explicit_token()?.as_deref().map(bearer_header).transpose()?;
        let caller = Caller { has_token: authorization.is_some(), changes_cluster: purpose == Purpose::Change };
        let target = self.choose_target(caller).await?;
        let (token_file, certificates_file) = match &target {
            Target::LocalNode(node, _) => (node.token_file(), node.certificates_file()),
            _ => (None, None),
        };
        self.set_trusted_certificates(certificates_file)?;

        let addresses = announce_and_resolve(target, purpose, authorization.clone()).await;

        if authorization.is_none()
            && let Some(file) = token_file
        {
            authorization = Some(bearer_header(&read_local_token(&file)?)?);
        }
        Ok(AdminClient::new(&addresses, authorization))
    }

    /// Flags take precedence over environment variables, and addresses over a settings file.
    async fn choose_target(&self, caller: Caller) -> Result<Target, CliError> {
        if !self.admin.is_empty() {
            Ok(Target::Flag(parse_admin_addresses(&self.admin.join(","))?))
        } else if let Some(file) = &self.config {
            read_target(file).await
        } else if let Some(list) = env_var("MOIM_NODES").or_else(|| env_var("MOIM_ADMIN")) {
            Ok(Target::Environment(parse_admin_addresses(&list)?))
        } else if let Some(file) = env_var("MOIM_CONFIG") {
            read_target(Path::new(&file)).await
        } else {
            find_target(caller).await
        }
    }

    fn set_trusted_certificates(&self, local_file: Option<PathBuf>) -> Result<(), CliError> {
        let read = |source: &str, file: &str| {
            trusted_certs::read_tls_config(file).map_err(|why| CliError::Usage(format!("{source}: {why}")))
        };
        let trusted = match (&self.admin_ca, env_var("MOIM_ADMIN_CA"), local_file) {
            (Some(given), ..) => given.clone(),
            (None, Some(file), _) => read("MOIM_ADMIN_CA", &file)?,
            (None, None, Some(file)) => read(&file.to_string_lossy(), &file.to_string_lossy())?,
            (None, None, None) => return Ok(()),
        };
        trusted_certs::set_cli_tls_config(trusted);
        Ok(())
    }

    fn explicit_token(&self) -> Result<Option<String>, CliError> {
        let file = self.admin_token_file.clone().or_else(|| env_var("MOIM_ADMIN_TOKEN_FILE").map(PathBuf::from));
        let Some(file) = file else { return Ok(env_var("MOIM_TOKEN")) };
        let problem = |why| CliError::Usage(format!("--admin-token-file {}: {why}", user_file::redacted_path(&file)));
        read_admin_token_file(&file).map(Some).map_err(problem)
    }
}

/// Tells the operator which cluster was chosen, and returns its addresses.
async fn announce_and_resolve(target: Target, purpose: Purpose, explicit_token: Option<HeaderValue>) -> Vec<String> {
    let local_url = match target {
        Target::Flag(addresses) => return addresses,
        Target::Environment(addresses) => {
            if purpose == Purpose::Change {
                print_error(&format!("asking {}", addresses.join(",")));
            }
            return addresses;
        }
        Target::Dev(dev) => {
            print_error(&format!("using the \"moim dev\" cluster at {}", dev.first_address()));
            return dev.admin_addresses;
        }
        Target::LocalNode(node, listener) => node.responding_url(listener, explicit_token).await,
        Target::DefaultAddress => default_admin_address().to_string(),
    };

    let is_announced = purpose != Purpose::Read;
    if is_announced {
        print_error(&format!("using the local node at {local_url}"));
    }
    for dev in running_dev_clusters() {
        if is_announced {
            print_error(&format!("to use \"moim dev\" instead, add --admin {}", dev.first_address()));
        }
    }
    vec![local_url]
}

fn read_local_token(file: &Path) -> Result<String, CliError> {
    read_admin_token_file(file).map_err(|why| {
        CliError::Usage(format!(
            "{}: {why}. For this node, use sudo, or pass a token with --admin-token-file",
            file.display()
        ))
    })
}

/// Reads an environment variable, treating an empty value as unset.
fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Reads the token from a file's first line. `moim token admin` adds a second one, meant for `admin-tokens-file`.
fn read_admin_token_file(file: &Path) -> Result<String, String> {
    let text = user_file::read(file).and_then(|content| user_file::text(&content))?;
    let token = text.lines().map(user_file::extract_bare_secret).find(|line| !line.is_empty());
    token.map(str::to_owned).ok_or_else(|| "it is empty; \"moim token admin\" writes a token".to_owned())
}

fn bearer_header(token: &str) -> Result<HeaderValue, CliError> {
    let value = HeaderValue::from_str(&format!("Bearer {}", user_file::extract_bare_secret(token)));
    let mut value =
        value.map_err(|_| CliError::Usage("a token can contain only printable ASCII characters".to_owned()))?;
    value.set_sensitive(true);
    Ok(value)
}
