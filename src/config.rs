//! All of a node's settings, as one value.
//!
//! Settings come from four sources, each overriding the previous one: defaults, a TOML file, `MOIM_…` variables and
//! flags. One table, [`keys::FULL_KEYS`], drives them all, so every setting is available in every source.
//!
//! [`Settings::finish`] returns a validated [`Config`]. No other part of the node checks how settings relate or reads
//! the environment. There is no global copy; each part is given the settings it needs.

mod backend;
pub(crate) mod backend_urls;
pub(crate) mod choices;
pub(crate) mod cluster_limits;
#[doc(hidden)]
pub mod comparison;
mod full;
pub mod keys;
pub(crate) mod limit_falls;
pub(crate) mod limit_forecast;
#[doc(hidden)]
pub mod open_connections;
mod source;
mod validation;
pub mod value;
mod workers;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use ipnet::IpNet;

use crate::{
    client::{self, accept::origins::LOOPBACK_ORIGINS},
    socketio::service::SocketIoSettings,
    tls::{PortTls, peer::PeerTls},
};

pub use crate::protocol::Ability;
pub use backend::{Backend, Webhook};
pub use cluster_limits::ExplicitDefaults;
pub use full::FullConfig;
pub use source::{FullOrigins, Origin, Origins, Problem, Settings};
pub use workers::Workers;

/// A node's settings. [`Config::default`] is built from the defaults in [`keys::KEYS`].
///
/// [`FullConfig`] adds the `path`, `backend`, `webhook` and `workers` settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The node's name, unique in its cluster. Defaults to the host name, plus the client port unless it is 3000.
    pub name: String,
    /// Directory with this node's log, snapshots and state. Nodes never share one.
    pub data: PathBuf,
    /// Address for chat clients.
    pub client: SocketAddr,
    /// Address for operators. Loopback by default.
    pub admin: SocketAddr,
    /// The `host:port` where operators reach `admin`, if it differs from the listen address.
    pub advertise_admin: Option<String>,
    /// A file listing the operators and their token hashes. Required if `admin` is not loopback.
    pub admin_tokens_file: Option<PathBuf>,
    /// Address for the other nodes.
    pub peer: SocketAddr,
    /// The `host:port` where other nodes reach `peer`, if it differs from the listen address.
    pub advertise_peer: Option<String>,
    /// The `host:port` of nodes for finding the cluster, possibly including this one. If empty, none is contacted.
    pub join: Vec<String>,
    /// How many empty nodes must find each other before they form a new cluster. With `None`, the node only joins one.
    pub expect: Option<usize>,
    /// A file with the cluster's shared secret. Required if `peer` is not loopback. Given a comma-separated list of
    /// files, the node authenticates with the first secret and accepts all of them.
    pub cluster_secret_file: Option<PathBuf>,
    /// Authentication mode. `None` only if the node does not serve (`moim dev` and `serve` set it).
    pub auth: Option<Auth>,
    /// Namespaces that clients may connect to; `{…}` matches one path segment.
    pub namespaces: Vec<String>,
    /// Events that are relayed to a room unchanged, without being stored.
    pub relay: Vec<String>,
    /// Chat features that clients may use besides rooms and messages.
    pub can: Vec<Ability>,
    /// The token claim, or field in the backend's response, that other room members may see. With `None`, nothing about
    /// a user is published, not even when they were last seen.
    pub user_info: Option<String>,
    pub jwt: Jwt,
    pub hook: Hook,
    pub rights: Rights,
    /// Origins whose pages may connect, besides the server's own: `*` for all, `loopback` for those of this machine. The
    /// default is a placeholder, which stands for `loopback` with [`Auth::Open`], and for `*` with [`Auth::Jwt`].
    pub origins: Vec<String>,
    /// Load balancers that are trusted to report a client's address.
    pub trusted_proxies: Vec<IpNet>,
    /// The header that these balancers report it in.
    pub forwarded_header: String,
    /// True if connections from these balancers begin with a PROXY header.
    pub proxy_protocol: bool,
    /// The client port's certificate. Without one, the port speaks plain HTTP.
    pub tls: TlsFiles,
    /// The admin port's certificate.
    pub admin_tls: TlsFiles,
    /// Certificates that nodes present to each other, in addition to the cluster secret.
    pub peer_tls: PeerTlsFiles,
    pub session: Session,
    pub node: Node,
    pub drain: Drain,
    pub history: History,
    pub replay: Replay,
    pub mid: Mid,
    pub presence: Presence,
    pub ping: Ping,
    pub limits: Limits,
    pub disk: Disk,
    pub log: Log,
}

/// Authentication mode: how a client proves which user it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Auth {
    /// The client's claim is trusted without proof. Meant for development and tests.
    Open,
    /// The client presents a signed token whose `sub` is the user.
    Jwt,
    /// The application's backend identifies the client.
    Hook,
}

/// Conditions that a token must meet with [`Auth::Jwt`].
#[derive(Clone, Debug, PartialEq)]
pub struct Jwt {
    /// Files containing keys.
    pub keys: Vec<String>,
    /// True if keys may come from `http://` addresses.
    pub plain_http: bool,
    /// Accepted values of `iss`. Empty: any, which is refused if keys come from a URL.
    pub issuer: Vec<String>,
    /// Accepted values of `aud`. Empty: tokens that have an `aud` are refused.
    pub audience: Vec<String>,
    /// Maximum clock skew between nodes and token issuers.
    pub leeway: Duration,
    /// True if a client without a token is admitted as a guest.
    pub guests: bool,
    /// The claim that names the user.
    pub user_claim: String,
    /// The claims that grant rights.
    pub rooms_claim: String,
    pub read_claim: String,
    pub namespaces_claim: String,
}

/// The backend that identifies clients with [`Auth::Hook`].
#[derive(Clone, Debug, PartialEq)]
pub struct Hook {
    /// URL of the backend.
    pub url: String,
    /// Headers of a client's first request that are forwarded to the backend.
    pub headers: Vec<String>,
    /// Timeout for backend requests, including those to [`Backend::url`].
    pub timeout: Duration,
    /// How long a cached response admits the same client without another request.
    pub keep: Duration,
}

/// The rights of a session whose token specifies none. `*` in a pattern matches any characters.
#[derive(Clone, Debug, PartialEq)]
pub struct Rights {
    /// Namespaces that the session may connect to. Empty: all.
    pub namespaces: Vec<String>,
    /// Rooms that the session may read and write. The default is a placeholder, which stands for `*` with
    /// [`Auth::Open`]. With the other modes, you must replace it.
    pub rooms: Vec<String>,
    /// Rooms that the session may read.
    pub read: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Session {
    /// How long a session is kept without a transport.
    pub ttl: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// How long a node may be silent before it is declared down.
    pub timeout: Duration,
    /// How long a node may be without a leader before it disconnects its clients.
    pub isolation: Duration,
    /// How long a node must be dead before an empty node of the same name replaces it automatically.
    pub replace_after: Duration,
}

/// A planned stop waits for `delay`, closes all transports over at least `window`, and exits by `deadline`.
#[derive(Clone, Debug, PartialEq)]
pub struct Drain {
    /// Time between turning unready and the first close, so that the load balancer can notice.
    pub delay: Duration,
    /// Minimum time to spread the closes over. The drain finishes sooner if no clients are left.
    pub window: Duration,
    /// Maximum time from the stop request until the process exits.
    pub deadline: Duration,
}

impl Drain {
    /// How long a client stays connected while application handlers are still working for it. The rest of the deadline
    /// is needed to close its connection and call its disconnect handlers.
    pub(crate) fn handler_timeout(&self) -> Duration {
        self.deadline - self.deadline / 10
    }
}

/// Limits on each room's stored messages. The oldest are removed first. Each defaults to its type's maximum, which
/// means no limit.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    pub size: usize,
    pub ttl: Duration,
    pub bytes: usize,
}

/// Limits on one replay. A larger one is refused, and the client reads `history` instead.
#[derive(Clone, Debug, PartialEq)]
pub struct Replay {
    /// Maximum number of entries.
    pub limit: usize,
    pub bytes: usize,
}

/// Limits on deduplicating retried messages by their id (`mid`). A retry beyond them becomes a new message.
#[derive(Clone, Debug, PartialEq)]
pub struct Mid {
    pub window: Duration,
    /// Maximum `mid`s remembered per user.
    pub per_user: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Presence {
    /// How long after losing their last transport a user goes `offline`.
    pub grace: Duration,
    /// Rooms with more members receive no `online`, `offline`, `joined` or `left` events.
    pub limit: usize,
}

/// Engine.IO's heartbeat, sent to each client in its handshake.
#[derive(Clone, Debug, PartialEq)]
pub struct Ping {
    pub interval: Duration,
    pub timeout: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Limits {
    /// Maximum message size in bytes, counting its text and other fields as JSON. Larger ones fail with `too_large`.
    pub text: usize,
    /// Maximum size of a client's packet in bytes, including attachments. A larger one closes the connection with a
    /// reason. For `None`, see [`Limits::packet_bytes`].
    pub packet: Option<usize>,
    /// Maximum room memberships per user. Further joins fail with `too_many_rooms`.
    pub rooms_per_user: usize,
    /// Maximum disconnected but recoverable sessions per user. Beyond that, the oldest is evicted.
    pub sessions_per_user: usize,
    /// Maximum connections per user. Further ones are closed with `too_many_sessions`.
    pub connections_per_user: usize,
    /// Maximum connections per node. Further ones are refused.
    pub connections: usize,
    /// Maximum connections per client address and node. Further ones are refused.
    pub connections_per_address: usize,
    /// Maximum new connections per second and node. Further ones are queued.
    pub handshakes: usize,
    /// Maximum events per second and connection. A faster client is throttled, and eventually gets `rate_limited`.
    pub events: usize,
    /// Maximum bytes per second and connection. A faster client is throttled. A user may read stored data at four times
    /// this rate, or at 32 MiB per second if that is more.
    pub bytes: usize,
    /// How many bytes a user may add to the state per hour. Further additions fail with `rate_limited`.
    pub history_per_user: usize,
    /// How long a connection may stay open without a request.
    pub idle: Duration,
    /// Maximum bytes queued for one socket. Beyond that, its transport is cut and the client recovers.
    pub queue_bytes: usize,
}

impl Limits {
    /// The largest packet that a client may send. The default is at least Socket.IO's, so that an oversized text still
    /// gets an error response. It grows with the text limit, because some libraries escape every non-ASCII character,
    /// which can triple a text's length.
    pub fn packet_bytes(&self) -> usize {
        /// Allowance for everything in a packet but the text: names, a token and other fields.
        const PACKET_OVERHEAD_BYTES: usize = 64 << 10;
        self.packet
            .unwrap_or_else(|| (self.text * 3 + PACKET_OVERHEAD_BYTES).max(SocketIoSettings::default().max_payload))
    }
}

/// Usage thresholds for the data directory's disk, in percent.
#[derive(Clone, Debug, PartialEq)]
pub struct Disk {
    /// Above this, the operator is warned.
    pub warn: u64,
    /// Above this, the node admits no clients.
    pub stop: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// A filter in tracing's syntax.
    pub filter: String,
    pub format: LogFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

/// The type of `text` in new messages, edits and imports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TextType {
    /// Any JSON value.
    Any,
    String,
}

/// A port's certificate and key. Either both are set, or neither.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsFiles {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

impl TlsFiles {
    /// Loads the files, if set. Errors are prefixed with the section's `name`.
    pub fn open(&self, name: &str) -> Result<Option<PortTls>, String> {
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => PortTls::open(cert, key).map(Some).map_err(|why| format!("{name}: {why}")),
            _ => Ok(None),
        }
    }
}

/// This node's certificate and key for peer connections, and the CAs that must have signed the peers' certificates.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerTlsFiles {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    /// Each node's certificate must contain one of these names. If empty, any certificate signed by `ca` is accepted.
    pub names: Vec<String>,
}

impl PeerTlsFiles {
    /// Loads the files, if set. An error describes what is wrong with them or with `names`.
    pub fn open(&self) -> Result<Option<PeerTls>, String> {
        let (Some(cert), Some(key)) = (&self.cert, &self.key) else { return Ok(None) };
        let opened = PeerTls::open(cert, key, self.ca.as_deref(), &self.names);
        opened.map(Some).map_err(|why| format!("peer-tls: {why}"))
    }
}

impl Config {
    /// The `host:port` where other nodes reach this one.
    pub fn peer_address(&self) -> String {
        self.advertise_peer.clone().unwrap_or_else(|| self.peer.to_string())
    }

    /// The proxies that are trusted to report a client's address.
    ///
    /// # Errors
    /// If the proxy settings contradict each other.
    pub fn proxies(&self) -> Result<client::TrustedProxies, Problem> {
        client::TrustedProxies::new(&self.trusted_proxies, &self.forwarded_header, self.proxy_protocol)
            .map_err(Problem::new)
    }

    /// True if clients on other machines can reach this node, directly or through a balancer.
    pub(crate) fn is_reachable(&self) -> bool {
        !self.client.ip().is_loopback() || !self.trusted_proxies.is_empty()
    }

    pub(crate) fn allowed_origins(&self) -> Result<client::AllowedOrigins, String> {
        if self.origins == [LOOPBACK_ORIGINS] && !self.is_reachable() {
            return Ok(client::AllowedOrigins::Loopback);
        }
        client::AllowedOrigins::new(&self.origins)
    }

    /// The `host:port` where operators reach this node.
    pub fn admin_address(&self) -> String {
        self.advertise_admin.clone().unwrap_or_else(|| self.admin.to_string())
    }

    /// How long the log keeps a broadcast: a lost connection can go unnoticed for a whole ping cycle, and its session
    /// then stays recoverable for `session.ttl`.
    pub(crate) fn broadcast_retention(&self) -> Duration {
        self.ping.interval + self.ping.timeout + self.session.ttl
    }

    /// Fills in the defaults that depend on `auth`.
    pub(crate) fn fill_access_defaults(&mut self) {
        if is_unset(&self.origins) {
            self.origins = match self.auth {
                Some(Auth::Open) => vec![LOOPBACK_ORIGINS.to_owned()],
                // The backend identifies clients by cookies, which browsers send from pages of any origin.
                Some(Auth::Hook) => Vec::new(),
                Some(Auth::Jwt) | None => vec!["*".to_owned()],
            };
        }
        // Without authentication, anybody can take a member's name, so no room could be private.
        if is_unset(&self.rights.rooms) && matches!(self.auth, Some(Auth::Open) | None) {
            self.rights.rooms = vec!["*".to_owned()];
        }
    }

    /// Fills in defaults that depend on the host and on other settings.
    pub(crate) fn fill_derived_defaults(&mut self) -> Result<(), Problem> {
        self.fill_access_defaults();
        if self.name.is_empty() {
            let host = host_name().ok_or_else(|| Problem::new("this host has no name; choose one with --name"))?;
            // Nodes on one host need distinct names to form a cluster, and their ports tell them apart.
            self.name = match self.client.port() {
                port if port == Self::default().client.port() => host,
                port => format!("{host}-{port}"),
            };
        }
        if self.expect.is_none() && self.join.is_empty() {
            self.expect = Some(1);
        }
        Ok(())
    }
}

/// The default of a list whose value depends on `auth`. It differs from an empty list, and no text parses into it.
fn unset_list() -> Vec<String> {
    vec![String::new()]
}

pub(crate) fn is_unset(list: &[String]) -> bool {
    list == unset_list()
}

fn host_name() -> Option<String> {
    let system = rustix::system::uname();
    Some(system.nodename().to_str().ok()?.trim().to_owned()).filter(|name| !name.is_empty())
}

impl Default for Config {
    fn default() -> Self {
        FullConfig::default().base
    }
}

#[cfg(test)]
mod tests;
