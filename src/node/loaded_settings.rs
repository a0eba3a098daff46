//! Loads the keys, certificates, tokens and secrets that a node's settings refer to, before any port is opened.

use std::path::{Path, PathBuf};

use moim_raft::{Result, Secret};

use super::webhook::Webhook;
use crate::{
    auth::{AuthMode, Authenticator, operators::Operators},
    backend::{credentials::BackendCredentials, event_hooks::EventHooks},
    client::{AllowedOrigins, TrustedProxies},
    config::{FullConfig, Problem, value},
    handlers::Handlers,
    observe::metrics::PortCertificateExpiry,
    socketio::namespaces::ServedNamespaces,
    tls::{PortTls, peer::PeerTls},
};

/// The parts of a node that are built from its settings alone.
pub(crate) struct LoadedSettings {
    pub services: LoadedServices,
    pub origins: AllowedOrigins,
    pub proxies: TrustedProxies,
    pub tls: TlsOfPorts,
    pub secret: Secret,
}

/// The loaded parts that the [`Node`](super::Node) holds.
pub(crate) struct LoadedServices {
    pub auth: Authenticator,
    pub credentials: BackendCredentials,
    pub hooks: Option<EventHooks>,
    pub webhook: Webhook,
    pub operators: Operators,
    pub namespaces: ServedNamespaces,
}

/// The certificates of the ports that have one.
pub(crate) struct TlsOfPorts {
    pub client: Option<PortTls>,
    pub admin: Option<PortTls>,
    pub peer: Option<PeerTls>,
}

impl TlsOfPorts {
    pub fn expiries(&self) -> Vec<PortCertificateExpiry> {
        let expiries = [
            ("client", self.client.as_ref().map(PortTls::expiry)),
            ("admin", self.admin.as_ref().map(PortTls::expiry)),
            ("peer", self.peer.as_ref().map(PeerTls::expiry)),
        ];
        expiries
            .into_iter()
            .filter_map(|(port, expiry)| Some(PortCertificateExpiry { port, expiry: expiry? }))
            .collect()
    }
}

impl LoadedSettings {
    /// # Errors
    /// If a file cannot be used, or a setting has a value that no node can work with.
    pub fn new(config: &FullConfig, handlers: &Handlers) -> Result<Self, Problem> {
        handlers.check_state_extractors().map_err(Problem::new)?;
        let credentials = BackendCredentials::open(config).map_err(Problem::new)?;
        let mut auth = Authenticator::open(config).map_err(Problem::new)?;
        if let AuthMode::Hook(hook) = &mut auth.mode {
            hook.endpoint.set_header_file(&credentials.headers);
        }
        let hooks = EventHooks::open(config, &credentials).map_err(Problem::new)?;
        let webhook = Webhook::open(config, &credentials).map_err(Problem::new)?;
        let origins = config.allowed_origins().map_err(Problem::new)?;
        let proxies = config.proxies()?;
        let operators = Operators::open(config.admin_tokens_file.as_deref()).map_err(Problem::new)?;
        let tls = TlsOfPorts {
            client: config.tls.open("tls").map_err(Problem::new)?.map(PortTls::with_renewal_guard),
            admin: config.admin_tls.open("admin-tls").map_err(Problem::new)?,
            peer: config.peer_tls.open().map_err(Problem::new)?,
        };
        let secret = read_cluster_secrets(config.cluster_secret_file.as_deref()).map_err(|e| Problem::new(e.why()))?;
        let namespaces = served_namespaces(config, handlers).map_err(Problem::new)?;
        let services = LoadedServices { auth, credentials, hooks, webhook, operators, namespaces };
        Ok(Self { services, origins, proxies, tls, secret })
    }
}

/// Collects the namespaces of the chat, the application's handlers and the workers, and checks for conflicts.
pub(super) fn served_namespaces(config: &FullConfig, handlers: &Handlers) -> Result<ServedNamespaces, String> {
    let chat_namespaces = config.chat_namespaces();
    let worker_namespaces = config.worker_namespaces();
    let in_process = || handlers.app_handlers().served_namespaces(&chat_namespaces);
    // Check these on their own first, so that an error names the right setting.
    ServedNamespaces::new(in_process()).map_err(|why| format!("namespaces: {why}"))?;
    if let Some(ns) = in_process().find(|ns| worker_namespaces.iter().any(|worker_ns| worker_ns == ns)) {
        return Err(format!("workers.namespaces: {ns} has handlers in this app; choose another namespace"));
    }
    ServedNamespaces::new(in_process().chain(worker_namespaces.iter().map(String::as_str)))
        .map_err(|why| format!("workers.namespaces: {why}"))
}

/// Checks everything that a node checks before it opens a port.
///
/// # Errors
/// Returns why a node with these settings would not start.
pub fn check_config_and_files(config: &FullConfig) -> Result<(), Problem> {
    LoadedSettings::new(config, &Handlers::default()).map(|_| ())
}

/// Reads the cluster's secrets. `files` is a comma-separated list, unless a file with exactly that name exists.
pub(super) fn read_cluster_secrets(files: Option<&Path>) -> Result<Secret> {
    let Some(files) = files else { return Ok(Secret::default()) };
    let paths = match files.to_str() {
        Some(list) if !files.exists() => {
            value::list::parse(list).map_err(moim_raft::Error::refused)?.into_iter().map(PathBuf::from).collect()
        }
        _ => vec![files.to_owned()],
    };
    Secret::open(paths)
}
