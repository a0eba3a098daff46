//! The table of all settings, from which flags, environment variables, file keys and help texts are derived.

use std::{net::SocketAddr, time::Duration};

use moim_raft::command::Limit;
use strsim::levenshtein;

use super::{
    Config, Disk, Drain, FullConfig, History, Hook, Jwt, Limits, Log, LogFormat, Mid, Node, PeerTlsFiles, Ping,
    Presence, Problem, Replay, Rights, Session, TextType, TlsFiles, open_connections::OpenConnections, value,
};

/// One setting: `name` under its section in a file, `--section-name` as a flag, `MOIM_SECTION_NAME` as a variable.
pub struct Key<C = Config> {
    /// `section.name`, or just the name for a main setting.
    pub name: &'static str,
    /// The default, as a user would write it. Empty if there is none.
    pub default: &'static str,
    /// The placeholder in help texts.
    pub kind: &'static str,
    pub help: &'static str,
    /// True if it is a list, which a file writes as an array.
    pub many: bool,
    /// Parses `text` and stores the value.
    pub set: fn(&mut C, &str) -> Result<(), String>,
    /// Formats the value so that `set` can parse it.
    pub show: fn(&C) -> String,
}

/// One setting of a [`FullConfig`].
pub type FullKey = Key<FullConfig>;

/// How other code treats a setting. Every setting has either `Rule` or `NoRule`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The setting can decide whether a client or event is accepted. In a deploy, a new value marks a node as changed.
    Rule,
    /// The setting varies between nodes, or never decides whether a client or event is accepted.
    NoRule,
    /// Nodes broadcast the value and warn if theirs differs. It must not contain a secret, which rules out URLs.
    Broadcast,
    /// An empty value is refused, because the default is more permissive than any value.
    PermissiveDefault,
    /// `moim dev` sets it for each node, or could not reach the nodes if it were set.
    SetByDev,
    /// The whole cluster shares one value.
    ClusterLimit(Limit),
}

/// The table's remaining columns. Adding them to the public [`Key`] would break code that lists all of its fields.
struct PrivateColumns {
    name: &'static str,
    open_connections: OpenConnections,
    roles: &'static [Role],
}

impl<C> Key<C> {
    /// The flag, without the leading `--`.
    pub fn flag(&self) -> String {
        self.name.replace('.', "-")
    }

    /// True if the value is `true` or `false`.
    pub fn is_switch(&self) -> bool {
        self.kind == "true|false"
    }

    pub fn variable(&self) -> String {
        env_var_name(self.name)
    }

    /// The line in a settings file that means the same as a flag with this `value`.
    pub(crate) fn toml_line(&self, value: &str) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        let is_number = self.kind == "N" && value.parse::<usize>().is_ok();
        let value = if self.many {
            let items: Vec<_> = value.split(',').filter(|item| !item.is_empty()).map(quoted).collect();
            format!("[{}]", items.join(", "))
        } else if self.is_switch() || is_number {
            value.to_owned()
        } else {
            quoted(value)
        };
        format!("{} = {value}", self.name)
    }

    /// How changing this setting affects connections that stay open during an upgrade in place.
    #[doc(hidden)]
    pub fn open_connections(&self) -> OpenConnections {
        self.private_columns().map_or(OpenConnections::Reconnect, |columns| columns.open_connections)
    }

    pub(crate) fn roles(&self) -> &'static [Role] {
        self.private_columns().map_or(&[], |columns| columns.roles)
    }

    pub(crate) fn has_role(&self, role: Role) -> bool {
        self.roles().contains(&role)
    }

    fn private_columns(&self) -> Option<&'static PrivateColumns> {
        PRIVATE_COLUMNS.iter().find(|columns| columns.name == self.name)
    }
}

/// Maps setting names from other servers to moim's. They are too different to be suggested as typos.
const SETTING_NAME_SYNONYMS: [(&str, &str); 11] = [
    ("id", "name"),
    ("node-id", "name"),
    ("log", "log.filter"),
    ("log.level", "log.filter"),
    ("loglevel", "log.filter"),
    ("port", "client"),
    ("listen", "client"),
    ("peers", "join"),
    ("secret", "cluster-secret-file"),
    ("jwt.secret", "jwt.keys"),
    ("cors", "origins"),
];

/// Looks up a setting by name. The error is the name that was probably meant.
pub fn find(name: &str) -> Result<&'static Key, String> {
    find_setting_or_suggest(KEYS, name, str::to_owned)
}

/// Like [`find`], but searches [`FULL_KEYS`].
pub fn find_full(name: &str) -> Result<&'static FullKey, String> {
    find_setting_or_suggest(FULL_KEYS, name, str::to_owned)
}

/// Looks up a setting by its environment variable. The error is the variable that was probably meant.
pub fn find_variable(name: &str) -> Result<&'static Key, String> {
    find_setting_or_suggest(KEYS, name, env_var_name)
}

pub(super) fn find_full_variable(name: &str) -> Result<&'static FullKey, String> {
    find_setting_or_suggest(FULL_KEYS, name, env_var_name)
}

/// Translates another server's flag into moim's, such as `--port` into `--client`.
pub fn flag_for_synonym(flag: &str) -> Option<String> {
    let as_flag = |name: &str| format!("--{}", name.replace('.', "-"));
    SETTING_NAME_SYNONYMS.iter().find(|(synonym, _)| as_flag(synonym) == flag).map(|(_, name)| as_flag(name))
}

/// Finds the key whose name, formatted by `format_name`, equals `text`. The error is the closest match.
fn find_setting_or_suggest<C>(
    keys: &'static [Key<C>],
    text: &str,
    format_name: fn(&str) -> String,
) -> Result<&'static Key<C>, String> {
    if let Some(key) = keys.iter().find(|key| format_name(key.name) == text) {
        return Ok(key);
    }
    if let Some((_, name)) = SETTING_NAME_SYNONYMS.iter().find(|(synonym, _)| format_name(synonym) == text) {
        return Err(format_name(name));
    }
    let names: Vec<String> = keys.iter().map(|key| format_name(key.name)).collect();
    Err(most_similar_name(text, names.iter().map(String::as_str)).to_owned())
}

fn env_var_name(name: &str) -> String {
    format!("MOIM_{}", name.replace(['.', '-'], "_").to_uppercase())
}

/// Returns the candidate with the smallest edit distance, ignoring case. The last segments are also compared, to catch
/// a correct name in the wrong section.
fn most_similar_name<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> &'a str {
    let last_segment = |text: &str| text.rsplit('.').next().unwrap_or_default().to_string();
    let distance = |one: &str, other: &str| levenshtein(&one.to_lowercase(), &other.to_lowercase());
    let closest = candidates.min_by_key(|candidate| {
        let wrong_section_penalty = 1;
        let in_other_section = wrong_section_penalty + distance(&last_segment(name), &last_segment(candidate));
        distance(name, candidate).min(in_other_section)
    });
    closest.unwrap_or_default()
}

/// Expands the table below. The first rule selects the rows of each static, and passes them on to the second rule,
/// which builds the [`PrivateColumns`], or to the third, which builds the [`Key`]s.
macro_rules! keys {
    ($(in_config { $($base:tt)* } only_in_full_config { $($full_only:tt)* })+) => {
        /// The settings of a [`Config`].
        pub static KEYS: &[Key] = keys!($($($base)*)+);
        /// All settings. As in a TOML file, the main settings come first and each section's are adjacent.
        pub static FULL_KEYS: &[FullKey] = keys!($($($base)* $($full_only)*)+);
        static PRIVATE_COLUMNS: &[PrivateColumns] = keys!(private $($($base)* $($full_only)*)+);
    };
    (private $($name:literal = $default:literal, $($field:ident).+ as $format:ident $placeholder:literal, $effect:ident,
        $first_role:ident $(+ $role:ident $(($limit:ident))?)*: $help:literal;)*) => {
        &[$(PrivateColumns {
            name: $name,
            open_connections: OpenConnections::$effect,
            roles: &[Role::$first_role $(, Role::$role $((Limit::$limit))?)*],
        }),*]
    };
    ($($name:literal = $default:literal, $($field:ident).+ as $format:ident $placeholder:literal, $effect:ident,
        $first_role:ident $(+ $role:ident $(($limit:ident))?)*: $help:literal;)*) => {
        &[$(Key {
            name: $name,
            default: $default,
            kind: $placeholder,
            help: $help,
            many: matches!(
                stringify!($format).as_bytes(),
                b"list" | b"abilities" | b"host_ports" | b"networks" | b"paths_or_none"
            ),
            set: |config, text| {
                config.$($field).+ = value::$format::parse(text)?;
                Ok(())
            },
            show: |config| value::$format::show(&config.$($field).+),
        }),*]
    };
}

// Each row reads: "name" = "default", field as format "PLACEHOLDER", effect on open connections, Role + Role: "help";
// The format is a module in `value`. Rows in `only_in_full_config` have no field in `Config`.
keys! { in_config {
    "name" = "", name as name "NAME", Stay, NoRule + SetByDev: "Unique node name [default: the host name, plus the client port unless it is 3000]";
    "data" = "data", data as path "DIR", Stay, NoRule + SetByDev: "Directory for the log, snapshots and state";
    "client" = "0.0.0.0:3000", client as public_address "ADDR", Reconnect, NoRule + SetByDev: "Listen address or port for clients";
    "admin" = "127.0.0.1:3100", admin as address "ADDR", Stay, NoRule + SetByDev: "Listen address for the admin API";
    "advertise-admin" = "", advertise_admin as host_port "HOST:PORT", Stay, NoRule + SetByDev: "Address that operators connect to, if different from --admin";
    "admin-tokens-file" = "", admin_tokens_file as path_or_none "FILE", Stay, NoRule + SetByDev: "Operator names and token hashes, from \"moim token admin\"; required unless --admin is loopback";
    "peer" = "127.0.0.1:3200", peer as address "ADDR", Stay, NoRule + SetByDev: "Listen address for other nodes";
    "advertise-peer" = "", advertise_peer as host_port "HOST:PORT", Stay, NoRule + SetByDev: "Address that other nodes connect to, if different from --peer";
    "join" = "", join as host_ports "HOST:PORT,…", Stay, NoRule + SetByDev: "Peer addresses for discovering the cluster; may include this node's own";
    "expect" = "", expect as count_or_none "N", Stay, NoRule + SetByDev: "Form a new cluster once N empty nodes have found each other [default: 1 without --join; otherwise only join]";
    "cluster-secret-file" = "", cluster_secret_file as paths_or_none "FILE,…", Stay, NoRule: "Secret shared by all nodes; required unless --peer is loopback. Given several, the node uses the first and accepts all";
    "auth" = "", auth as auth "open|jwt|hook", Reconnect, Rule + Broadcast: "How to authenticate users: trust the client (open), verify a token (jwt), or ask your backend (hook)";
} only_in_full_config {
    "path" = "/socket.io", path as url_path "PATH", Recheck, Rule + Broadcast: "Like Socket.IO's path option; /socket.io is always served too";
} in_config {
    "namespaces" = "/", namespaces as list "NS,…", Recheck, Rule: "Namespaces that clients may connect to; a pattern such as /t/{tenant}/chat matches any number";
    "origins" = "", origins as list "ORIGIN,…", Reconnect, Rule + Broadcast + PermissiveDefault: "Allowed browser origins besides the server's own, such as https://chat.example, loopback for those of the user's machine, or * for all [default: loopback with --auth open, * with jwt, none with hook; for workers: their cors option]";
    "trusted-proxies" = "", trusted_proxies as networks "NETWORK,…", Reconnect, Rule: "Load balancers trusted to report client addresses, such as 10.0.0.0/8";
    "forwarded-header" = "x-forwarded-for", forwarded_header as text "NAME", Reconnect, Rule: "Header in which trusted proxies report the client's address";
    "proxy-protocol" = "false", proxy_protocol as switch "true|false", Reconnect, Rule + SetByDev: "Require a PROXY header (version 1 or 2) from trusted proxies";
    "relay" = "", relay as list "EVENT,…", Recheck, Rule: "Events to relay to a room unchanged, without storing them";
    "can" = "react,read", can as abilities "ABILITY,…", Reconnect, Rule + Broadcast + PermissiveDefault: "Optional client abilities: any of edit, delete, react, read, direct and receipts, or all, or none";
    "user-info" = "", user_info as claim_or_none "NAME", Reconnect, Rule + Broadcast: "Token claim or auth hook field to show to other members, along with when the user was last online";
} only_in_full_config {
    "text-type" = "string", text_type as text_type "any|string", Stay, Rule: "Type of text in new messages, edits and imports: any JSON value, or only a string";
} in_config {
    "tls.cert" = "", tls.cert as path_or_none "FILE", Reconnect, Rule + SetByDev: "PEM certificate chain for the client port; reloaded on change";
    "tls.key" = "", tls.key as path_or_none "FILE", Reconnect, Rule + SetByDev: "Private key for tls.cert";
    "admin-tls.cert" = "", admin_tls.cert as path_or_none "FILE", Stay, NoRule + SetByDev: "Certificate for the admin port";
    "admin-tls.key" = "", admin_tls.key as path_or_none "FILE", Stay, NoRule + SetByDev: "Private key for admin-tls.cert";
    "peer-tls.cert" = "", peer_tls.cert as path_or_none "FILE", Stay, NoRule: "Certificate presented to other nodes, in addition to the secret";
    "peer-tls.key" = "", peer_tls.key as path_or_none "FILE", Stay, NoRule: "Private key for peer-tls.cert";
    "peer-tls.ca" = "", peer_tls.ca as path_or_none "FILE", Stay, NoRule + PermissiveDefault: "CAs for verifying peer certificates; set it once every node has a certificate";
    "peer-tls.names" = "", peer_tls.names as list "NAME,…", Stay, NoRule + PermissiveDefault: "Accepted names in peer certificates, if the CA also signs for other services";

    "jwt.keys" = "", jwt.keys as list "FILE,…", Recheck, Rule: "Key files (HMAC secret, PEM public keys or JWKS) or https:// JWKS URLs; reloaded on change";
    "jwt.plain-http" = "false", jwt.plain_http as switch "true|false", Stay, Rule: "Allow http:// key URLs; only safe on a trusted network";
    "jwt.issuer" = "", jwt.issuer as list "NAME,…", Reconnect, Rule + Broadcast + PermissiveDefault: "Accepted token issuers (iss); required if jwt.keys has a URL [default: any]";
    "jwt.audience" = "", jwt.audience as list "NAME,…", Reconnect, Rule + Broadcast: "Accepted token audiences (aud) [default: tokens with an audience are refused]";
    "jwt.leeway" = "30s", jwt.leeway as duration "TIME", Reconnect, Rule + Broadcast: "Clock skew allowed when checking token expiry";
    "jwt.user-claim" = "sub", jwt.user_claim as claim "NAME", Reconnect, Rule: "Claim containing the user name";
    "jwt.rooms-claim" = "rooms", jwt.rooms_claim as claim "NAME", Reconnect, Rule: "Claim listing read-write rooms, such as https://chat.example/rooms";
    "jwt.read-claim" = "read", jwt.read_claim as claim "NAME", Reconnect, Rule: "Claim listing additional read-only rooms";
    "jwt.namespaces-claim" = "namespaces", jwt.namespaces_claim as claim "NAME", Reconnect, Rule: "Claim listing allowed namespaces";
    "jwt.guests" = "false", jwt.guests as switch "true|false", Reconnect, Rule + Broadcast: "Admit clients without a token as guests";
    "hook.url" = "", hook.url as text "URL", Reconnect, Rule: "Backend URL that authenticates each client";
    "hook.headers" = "cookie,authorization", hook.headers as list "NAME,…", Reconnect, Rule + Broadcast: "Client headers forwarded to your backend";
    "hook.timeout" = "3s", hook.timeout as duration "TIME", Stay, Rule: "Timeout for requests to hook.url and backend.url";
    "hook.keep" = "5m", hook.keep as duration "TIME", Reconnect, Rule + Broadcast: "How long a client can reconnect without another hook request";
    "rights.namespaces" = "", rights.namespaces as list "PATTERN,…", Reconnect, Rule + Broadcast + PermissiveDefault: "Allowed namespaces for tokens without a namespaces claim; required if namespaces has a pattern, unless --auth is open [default: all]";
    "rights.rooms" = "", rights.rooms as list "PATTERN,…", Reconnect, Rule + Broadcast + PermissiveDefault: "Read-write rooms for tokens without a rooms claim; empty means none, and * all [default: * with --auth open; required with jwt or hook]";
    "rights.read" = "", rights.read as list "PATTERN,…", Reconnect, Rule + Broadcast: "Additional read-only rooms for tokens without a read claim";
    "session.ttl" = "120s", session.ttl as duration "TIME", Stay, NoRule: "How long a disconnected session is kept";
    "node.timeout" = "5s", node.timeout as duration "TIME", Stay, NoRule: "Time until an unresponsive node is declared down; a killed node takes a third of this";
    "node.isolation" = "10s", node.isolation as duration "TIME", Stay, NoRule: "Time until a node without a leader disconnects its clients";
    "node.replace-after" = "10m", node.replace_after as duration "TIME", Stay, NoRule: "Time until an empty node may replace a dead one of the same name, and until a silent learner is forgotten";
} only_in_full_config {
    "node.take-votes" = "false", take_votes as switch "true|false", Stay, NoRule + SetByDev: "Take the vote of a voter that stops or fails, so that machines can be replaced; requires join";
} in_config {
    "drain.delay" = "1s", drain.delay as duration "TIME", Stay, NoRule: "Time for the load balancer to notice a drain before clients move; extended while it polls /readyz every 2s or less";
    "drain.window" = "10s", drain.window as duration "TIME", Stay, NoRule: "Minimum time over which clients are moved; extended while other nodes have a connection backlog";
    "drain.deadline" = "30s", drain.deadline as duration "TIME", Stay, NoRule: "Maximum time from SIGTERM to exit";
    "history.size" = "none", history.size as count_limit "N", Stay, NoRule + ClusterLimit(HistorySize): "Messages kept per room, or none for no limit";
    "history.ttl" = "none", history.ttl as duration_limit "TIME", Stay, NoRule + ClusterLimit(HistoryTtl): "How long messages are kept, or none for no limit";
    "history.bytes" = "none", history.bytes as bytes_limit "SIZE", Stay, NoRule + ClusterLimit(HistoryBytes): "Message bytes kept per room, or none for no limit";
} only_in_full_config {
    "history.grace" = "1d", history_grace as duration "TIME", Stay, NoRule: "Delay before a lower history limit takes effect, so that you can correct a mistake";
} in_config {
    "replay.limit" = "10000", replay.limit as count "N", Stay, NoRule: "Maximum entries replayed to a recovering client";
    "replay.bytes" = "8MiB", replay.bytes as bytes "SIZE", Stay, NoRule: "Maximum bytes replayed to a recovering client";
    "mid.window" = "10m", mid.window as duration "TIME", Stay, NoRule + ClusterLimit(MidWindow): "How long retried messages are deduplicated";
    "mid.per-user" = "1024", mid.per_user as count "N", Stay, NoRule + ClusterLimit(MidsPerUser): "Messages remembered per user for deduplication";
    "presence.grace" = "20s", presence.grace as duration "TIME", Stay, NoRule: "Time until a disconnected user counts as offline; an explicit disconnect() skips it";
    "presence.limit" = "1000", presence.limit as count "N", Stay, NoRule + ClusterLimit(PresenceLimit): "Rooms with more members get no presence, join or leave notifications";
    "ping.interval" = "25s", ping.interval as duration "TIME", Reconnect, Rule: "Client ping interval; must be below the load balancer's idle timeout";
    "ping.timeout" = "20s", ping.timeout as duration "TIME", Reconnect, Rule: "How long a client has to answer a ping";
    "limits.text" = "64KiB", limits.text as bytes "SIZE", Recheck, Rule: "Maximum message size: text and other fields, as JSON";
    "limits.packet" = "", limits.packet as bytes_or_none "SIZE", Reconnect, Rule: "Maximum client packet size, like maxHttpBufferSize; if unset, 1MB or whatever limits.text requires";
    "limits.rooms-per-user" = "1000", limits.rooms_per_user as count "N", Stay, Rule + ClusterLimit(RoomsPerUser): "Room memberships per user, excluding direct conversations";
    "limits.sessions-per-user" = "32", limits.sessions_per_user as count "N", Stay, Rule + ClusterLimit(SessionsPerUser): "Disconnected sessions kept per user; the oldest is evicted first";
    "limits.connections-per-user" = "1000", limits.connections_per_user as count "N", Reconnect, Rule: "Connections per user and namespace; more are refused";
    "limits.connections" = "20000", limits.connections as count "N", Recheck, Rule: "Connections per node; more are refused";
    "limits.connections-per-address" = "12000", limits.connections_per_address as count "N", Recheck, Rule: "Connections per client address and node; IPv6 addresses are grouped by /64";
    "limits.handshakes" = "5000", limits.handshakes as count "N", Stay, Rule: "New connections per second per node; more are queued";
    "limits.events" = "1000", limits.events as count "N", Stay, Rule: "Events per second per connection, with bursts of ten seconds' worth, or 1000";
    "limits.bytes" = "8MiB", limits.bytes as bytes "SIZE", Stay, Rule: "Bytes accepted per second per connection; a user may fetch stored data at four times this rate, and at least 32MiB";
    "limits.history-per-user" = "32MiB", limits.history_per_user as bytes "SIZE", Stay, Rule: "Bytes a user may store per hour, including messages, joins and reactions";
    "limits.idle" = "620s", limits.idle as duration "TIME", Stay, Rule: "Idle connection timeout; must exceed the load balancer's (Google Cloud: 600s)";
    "limits.queue-bytes" = "1MiB", limits.queue_bytes as bytes "SIZE", Stay, Rule: "Bytes queued for a socket before it is disconnected";
    "disk.warn" = "80%", disk.warn as percent "PERCENT", Stay, NoRule: "Disk usage above which the node warns, unless 4 GiB are free";
    "disk.stop" = "90%", disk.stop as percent "PERCENT", Stay, NoRule: "Disk usage (10% to 99%) above which the disk takes no messages, unless 4 GiB are free";
    "log.filter" = "info", log.filter as log_filter "FILTER", Stay, NoRule: "Log filter, such as info or moim=debug";
    "log.format" = "text", log.format as log_format "text|json", Stay, NoRule: "Log format";
} only_in_full_config {
    "backend.url" = "", backend.url as text "URL", Stay, Rule: "URL that receives backend.check and backend.forward events";
    "backend.check" = "", backend.check as list "EVENT,…", Stay, Rule + Broadcast + PermissiveDefault: "Events that your backend allows, refuses or changes first: any of message, edit, react and join. With message, also list edit and react, unless can omits them";
    "backend.forward" = "", backend.forward as list "EVENT,…", Stay, Rule + Broadcast: "Events that your backend handles; its response is the client's ack";
    "backend.secret-file" = "", backend.secret_file as list "FILE,…", Stay, Rule: "Secret from \"moim token secret\" for signing requests to backend.url and webhook.url; reloaded on change. Each file adds a signature";
    "backend.headers-file" = "", backend.headers_file as path_or_none "FILE", Stay, Rule: "Headers sent to backend.url, hook.url and webhook.url, one per line, such as \"Authorization: Bearer TOKEN\"; reloaded on change";
    "webhook.url" = "", webhook.url as text "URL", Stay, NoRule: "URL that receives cluster events, in order and at least once";
    "webhook.events" = "", webhook.events as list "TYPE,…", Stay, NoRule: "Event types to deliver, such as message,edited,deleted [default: all except session, node, muted and *_changed events]";
    "webhook.timeout" = "15s", webhook.timeout as duration "TIME", Stay, NoRule: "Timeout for requests to webhook.url";
    "webhook.backlog" = "256MiB", webhook.backlog as bytes "SIZE", Stay, NoRule: "Maximum size of undelivered events; the oldest are dropped first";
    "webhook.headers-file" = "", webhook.headers_file as path_or_none "FILE", Stay, NoRule: "Replaces backend.headers-file for webhook.url";
    "workers.namespaces" = "", workers.namespaces as list "NS,…", Recheck, Rule + Broadcast: "Namespaces served by your Socket.IO app: names, patterns such as /t/{tenant}, or * for all. Without auth, the built-in chat is off";
    "workers.timeout" = "1m", workers.timeout as duration "TIME", Stay, NoRule: "How long a client waits for a worker before it must reconnect";
    "workers.backlog" = "256MiB", workers.backlog as bytes "SIZE", Stay, NoRule: "Event bytes queued for workers per node; clients that send more must reconnect";
}}

/// Builds the default configuration by applying the table's defaults to placeholder values.
pub(super) fn default_config() -> FullConfig {
    let placeholder: SocketAddr = ([127, 0, 0, 1], 0).into();
    let zero = Duration::ZERO;
    let base = Config {
        name: String::new(),
        data: Default::default(),
        client: placeholder,
        admin: placeholder,
        advertise_admin: None,
        admin_tokens_file: None,
        peer: placeholder,
        advertise_peer: None,
        join: Vec::new(),
        expect: None,
        cluster_secret_file: None,
        auth: None,
        namespaces: Vec::new(),
        relay: Vec::new(),
        can: Vec::new(),
        user_info: None,
        jwt: Jwt {
            keys: Vec::new(),
            plain_http: false,
            issuer: Vec::new(),
            audience: Vec::new(),
            leeway: zero,
            guests: false,
            user_claim: String::new(),
            rooms_claim: String::new(),
            read_claim: String::new(),
            namespaces_claim: String::new(),
        },
        hook: Hook { url: String::new(), headers: Vec::new(), timeout: zero, keep: zero },
        rights: Rights { namespaces: Vec::new(), rooms: Vec::new(), read: Vec::new() },
        origins: Vec::new(),
        trusted_proxies: Vec::new(),
        forwarded_header: String::new(),
        proxy_protocol: false,
        tls: TlsFiles::default(),
        admin_tls: TlsFiles::default(),
        peer_tls: PeerTlsFiles::default(),
        session: Session { ttl: zero },
        node: Node { timeout: zero, isolation: zero, replace_after: zero },
        drain: Drain { delay: zero, window: zero, deadline: zero },
        history: History { size: 0, ttl: zero, bytes: 0 },
        replay: Replay { limit: 0, bytes: 0 },
        mid: Mid { window: zero, per_user: 0 },
        presence: Presence { grace: zero, limit: 0 },
        ping: Ping { interval: zero, timeout: zero },
        limits: Limits {
            text: 0,
            rooms_per_user: 0,
            sessions_per_user: 0,
            connections_per_user: 0,
            connections: 0,
            connections_per_address: 0,
            handshakes: 0,
            events: 0,
            bytes: 0,
            history_per_user: 0,
            idle: zero,
            queue_bytes: 0,
            packet: None,
        },
        disk: Disk { warn: 0, stop: 0 },
        log: Log { filter: String::new(), format: LogFormat::Text },
    };
    let mut config = FullConfig {
        base,
        path: String::new(),
        text_type: TextType::String,
        history_grace: zero,
        take_votes: false,
        backend: Default::default(),
        webhook: Default::default(),
        workers: Default::default(),
    };
    for key in FULL_KEYS {
        (key.set)(&mut config, key.default).expect("a test parses every default");
    }
    config.origins = super::unset_list();
    config.rights.rooms = super::unset_list();
    config
}

/// Sets `key` from `text`. Errors are prefixed with `origin`, which says where the value came from.
pub(super) fn apply_setting<C>(config: &mut C, key: &Key<C>, text: &str, origin: &str) -> Result<(), Problem> {
    (key.set)(config, text).map_err(|why| Problem::new(format!("{origin}: {why}")))
}
