//! Every setting of a node, as one value.
//!
//! Settings come from four sources, each overriding the one before: defaults, a TOML file, `MOIM_…` variables, flags.
//! [`keys::FULL_KEYS`] is the one table behind all of them, so a setting cannot exist in one source and be missing in
//! another.
//! A [`Config`] from [`Settings::finish`] is checked. No other part of the node checks relations between settings or
//! reads the environment. There is no global copy; each part gets the settings that it needs.

mod backend;
pub(crate) mod backend_urls;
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
    client,
    socketio::service::SocketIoSettings,
    tls::{PortTls, peer::PeerTls},
};

pub use crate::protocol::Ability;
pub use backend::{Backend, Webhook};
pub use cluster_limits::ExplicitDefaults;
pub use full::FullConfig;
pub use source::{FullOrigins, Origin, Origins, Problem, Settings};
pub use workers::Workers;

/// Settings of one node. The defaults are in [`keys::KEYS`]; [`Config::default`] is made from them.
///
/// [`FullConfig`] has the settings `path`, `backend`, `webhook` and `workers` too.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// The node's name, unique in its cluster. The default is the host name, followed by the client port if that is
    /// not the usual one.
    pub name: String,
    /// Directory with this node's log, snapshots and state. Nodes never share one.
    pub data: PathBuf,
    /// Address for chat clients.
    pub client: SocketAddr,
    /// Address for operators. Loopback by default.
    pub admin: SocketAddr,
    /// `host:port` under which operators reach `admin`, where that is not its own address.
    pub advertise_admin: Option<String>,
    /// A file with the operators and the hashes of their tokens. Needed when `admin` is not loopback.
    pub admin_tokens_file: Option<PathBuf>,
    /// Address for the other nodes.
    pub peer: SocketAddr,
    /// `host:port` under which other nodes reach `peer`, if it differs from that address.
    pub advertise_peer: Option<String>,
    /// `host:port` of nodes through which to find the cluster; this node's own may be among them. Empty: the node
    /// contacts no other.
    pub join: Vec<String>,
    /// Number of empty nodes that must have found each other before they form a new cluster. `None`: never form one,
    /// only join.
    pub expect: Option<usize>,
    /// File with the secret that every node of the cluster knows. Needed if `peer` is not loopback. May name several files
    /// with commas between them: the first secret is proved to other nodes, all are accepted.
    pub cluster_secret_file: Option<PathBuf>,
    /// Authentication mode. `None` only if the node does not serve (`moim dev` and `serve` set it).
    pub auth: Option<Auth>,
    /// Namespaces that clients may connect to; `{…}` stands for one segment of a path.
    pub namespaces: Vec<String>,
    /// Names of events that are relayed to a room unchanged and are not stored.
    pub relay: Vec<String>,
    /// Parts of the chat that clients may use besides rooms and messages.
    pub can: Vec<Ability>,
    /// Name of the claim, or of the field in the backend's response, that other members of a room may see. `None`:
    /// nothing is published about a user, not even when it was last seen.
    pub user_info: Option<String>,
    pub jwt: Jwt,
    pub hook: Hook,
    pub rights: Rights,
    /// Origins whose pages may connect; `*` for all.
    pub origins: Vec<String>,
    /// Balancers whose reports of a client's address are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// Header in which these balancers report it.
    pub forwarded_header: String,
    /// True if connections from these balancers begin with a PROXY header.
    pub proxy_protocol: bool,
    /// Certificate of the client port. The port speaks plain HTTP if there is none.
    pub tls: TlsFiles,
    /// Certificate of the admin port.
    pub admin_tls: TlsFiles,
    /// Certificates that nodes show each other beside the cluster's secret.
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
    /// The client has a signed token, whose `sub` is the user.
    Jwt,
    /// The application's backend identifies the client.
    Hook,
}

/// Conditions that a token must meet with [`Auth::Jwt`].
#[derive(Clone, Debug, PartialEq)]
pub struct Jwt {
    /// Files with keys.
    pub keys: Vec<String>,
    /// True if keys may come from `http://` addresses.
    pub plain_http: bool,
    /// Accepted values of `iss`. Empty: any.
    pub issuer: Vec<String>,
    /// Accepted values of `aud`. Empty: tokens that have an `aud` are refused.
    pub audience: Vec<String>,
    /// Largest clock skew allowed between nodes and token issuers.
    pub leeway: Duration,
    /// True if a client without a token is admitted as a guest.
    pub guests: bool,
    /// Name of the claim with the user.
    pub user_claim: String,
    /// Names of the claims with rights.
    pub rooms_claim: String,
    pub read_claim: String,
    pub namespaces_claim: String,
}

/// The backend that identifies clients with [`Auth::Hook`].
#[derive(Clone, Debug, PartialEq)]
pub struct Hook {
    /// URL of the backend.
    pub url: String,
    /// Headers of a client's first request that the backend gets.
    pub headers: Vec<String>,
    /// Timeout of a request to the backend, also to [`Backend::url`].
    pub timeout: Duration,
    /// Time for which a cached response admits the same client again without another request.
    pub keep: Duration,
}

/// Rights of a session whose token does not name any. `*` in a pattern stands for any characters.
#[derive(Clone, Debug, PartialEq)]
pub struct Rights {
    /// Namespaces that the session may connect to. Empty: all.
    pub namespaces: Vec<String>,
    /// Rooms that the session may read and write.
    pub rooms: Vec<String>,
    /// Rooms that the session may read.
    pub read: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Session {
    /// Time that a session is kept without a transport.
    pub ttl: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// Time after which a silent node is declared down.
    pub timeout: Duration,
    /// Time after which a node without a leader disconnects its clients.
    pub isolation: Duration,
    /// Time after which an empty node of the same name may replace a dead one automatically.
    pub replace_after: Duration,
}

/// Times of a planned stop: the node waits `delay`, closes all transports over at least `window`, and has ended at `deadline`.
#[derive(Clone, Debug, PartialEq)]
pub struct Drain {
    /// Time from "not ready" to the first close, so that the balancer can notice.
    pub delay: Duration,
    /// Shortest time over which the closes are spread. It ends sooner if nobody is left.
    pub window: Duration,
    /// Longest time from the request to stop to the end of the process.
    pub deadline: Duration,
}

impl Drain {
    /// Timeout for application handlers that still work for a client; the client stays connected until then. The rest
    /// of the deadline is needed to close its connection and to call its disconnect handlers.
    pub(crate) fn handler_timeout(&self) -> Duration {
        self.deadline - self.deadline / 10
    }
}

/// Limits for the messages that are kept of each room. The oldest are removed first.
#[derive(Clone, Debug, PartialEq)]
pub struct History {
    pub size: usize,
    pub ttl: Duration,
    /// Follows `size` unless it is set: see [`Config::history_bytes`].
    pub bytes: usize,
}

/// Limits of one replay. A longer one is refused, and the client reads `history`.
#[derive(Clone, Debug, PartialEq)]
pub struct Replay {
    /// Entries.
    pub limit: usize,
    /// Bytes.
    pub bytes: usize,
}

/// Limits within which a retry of a message is idempotent. A retry beyond them is a new message.
#[derive(Clone, Debug, PartialEq)]
pub struct Mid {
    pub window: Duration,
    /// Largest number of `mid`s that are kept for one user.
    pub per_user: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Presence {
    /// Time from the loss of a user's last transport to `offline`.
    pub grace: Duration,
    /// Largest number of members with which a room gets `online`, `offline`, `joined` and `left`.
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
    /// Largest size of one message in bytes, its text and its other fields as JSON. A larger one gets the error
    /// `too_large`.
    pub text: usize,
    /// Largest size of one packet of a client in bytes, with its attachments. The connection is closed with the reason if
    /// one is larger. `None`: see [`Limits::packet_bytes`].
    pub packet: Option<usize>,
    /// Largest number of rooms that one user is a member of. One more join gets the error `too_many_rooms`.
    pub rooms_per_user: usize,
    /// Largest number of recoverable sessions of one user, which have lost their connection. The oldest ends if there
    /// are more.
    pub sessions_per_user: usize,
    /// Largest number of connections of one user. A further one is closed with `too_many_sessions`.
    pub connections_per_user: usize,
    /// Largest number of connections to one node. Further ones are rejected.
    pub connections: usize,
    /// Connections of one client address to this node; further ones are refused.
    pub connections_per_address: usize,
    /// Rate limit for clients that connect to this node, per second; further ones are queued.
    pub handshakes: usize,
    /// Rate limit for events of one connection, per second. One that sends more is throttled, and then gets the error
    /// `rate_limited`.
    pub events: usize,
    /// Rate limit for bytes of one connection, per second. One that sends more is throttled. So is a user that reads more
    /// than four times as many bytes of the state, and more than 32 MiB.
    pub bytes: usize,
    /// Budget of bytes by which one user may make the state grow in an hour. Further requests that add to it get the
    /// error `rate_limited`.
    pub history_per_user: usize,
    /// Idle timeout of a connection without a request.
    pub idle: Duration,
    /// Largest number of bytes that are queued for one socket. The socket is cut off if there are more, and its client
    /// recovers.
    pub queue_bytes: usize,
}

impl Limits {
    /// Largest packet that a client may send. The default is at least that of Socket.IO, so that a text that is too
    /// large still gets an error response. It grows with the text limit: some libraries escape every character outside
    /// ASCII, which makes a text up to three times as long.
    pub fn packet_bytes(&self) -> usize {
        /// Bytes of a packet that are not the message's text: names, a token, other fields.
        const PACKET_OVERHEAD_BYTES: usize = 64 << 10;
        self.packet
            .unwrap_or_else(|| (self.text * 3 + PACKET_OVERHEAD_BYTES).max(SocketIoSettings::default().max_payload))
    }
}

/// Percentages of the data directory's disk that may be in use.
#[derive(Clone, Debug, PartialEq)]
pub struct Disk {
    /// Percentage above which the operator is warned.
    pub warn: u64,
    /// Percentage above which the node admits no clients.
    pub stop: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// Filter for the log, in tracing's syntax.
    pub filter: String,
    pub format: LogFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

/// The type of `text` that clients may send in messages and edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TextType {
    /// Any JSON value.
    Any,
    String,
}

/// Certificate and key of a port: both, or neither.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TlsFiles {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

impl TlsFiles {
    /// # Errors
    /// Describes what is wrong with the files of the section `name`.
    pub fn open(&self, name: &str) -> Result<Option<PortTls>, String> {
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => PortTls::open(cert, key).map(Some).map_err(|why| format!("{name}: {why}")),
            _ => Ok(None),
        }
    }
}

/// This node's certificate and key for connections to other nodes, and the authorities that must have signed theirs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PeerTlsFiles {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    /// Names of which the certificate of each node must have one. Empty: any certificate of `ca` is accepted.
    pub names: Vec<String>,
}

impl PeerTlsFiles {
    /// # Errors
    /// Describes what is wrong with the files or the names.
    pub fn open(&self) -> Result<Option<PeerTls>, String> {
        let (Some(cert), Some(key)) = (&self.cert, &self.key) else { return Ok(None) };
        let opened = PeerTls::open(cert, key, self.ca.as_deref(), &self.names);
        opened.map(Some).map_err(|why| format!("peer-tls: {why}"))
    }
}

impl Config {
    /// `host:port` under which the other nodes reach this one.
    pub fn peer_address(&self) -> String {
        self.advertise_peer.clone().unwrap_or_else(|| self.peer.to_string())
    }

    /// Networks of proxies whose report of a client's address is trusted.
    ///
    /// # Errors
    /// If these settings contradict each other.
    pub fn proxies(&self) -> Result<client::TrustedProxies, Problem> {
        client::TrustedProxies::new(&self.trusted_proxies, &self.forwarded_header, self.proxy_protocol)
            .map_err(Problem::new)
    }

    /// The `host:port` under which operators reach this node.
    pub fn admin_address(&self) -> String {
        self.advertise_admin.clone().unwrap_or_else(|| self.admin.to_string())
    }

    /// Time for which the log keeps a broadcast. A lost connection may stay unnoticed for the time of a ping, and its session
    /// lives on after that.
    pub(crate) fn broadcast_retention(&self) -> Duration {
        self.ping.interval + self.ping.timeout + self.session.ttl
    }

    /// Fills in defaults that depend on the host and on other settings.
    pub(crate) fn fill_derived_defaults(&mut self) -> Result<(), Problem> {
        if self.name.is_empty() {
            let host = host_name().ok_or_else(|| Problem::new("this host has no name; choose one with --name"))?;
            // Nodes on one host differ in their ports. They need different names, or they could not form a cluster.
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
