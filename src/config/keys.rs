//! The table of settings: name, default, format, effect of a change on open connections, and purpose. Flags, variables,
//! files and help are made from it.

use std::{net::SocketAddr, time::Duration};

use strsim::levenshtein;

use super::{
    Config, Disk, Drain, FullConfig, History, Hook, Jwt, Limits, Log, LogFormat, Mid, Node, PeerTlsFiles, Ping,
    Presence, Problem, Replay, Rights, Session, TextType, TlsFiles, open_connections::OpenConnections, value,
};

/// One setting: `name` under its section in a file, `--section-name` as a flag, `MOIM_SECTION_NAME` as a variable.
pub struct Key<C = Config> {
    /// `section.name`, or the name alone for the main settings.
    pub name: &'static str,
    /// The default, as it would be written. Empty: not set.
    pub default: &'static str,
    /// The placeholder in help texts.
    pub kind: &'static str,
    pub help: &'static str,
    /// True if a file holds it as an array.
    pub many: bool,
    /// Parses `text` and stores the value.
    pub set: fn(&mut C, &str) -> Result<(), String>,
    /// Writes the value as `set` reads it.
    pub show: fn(&C) -> String,
}

/// One setting of a [`FullConfig`].
pub type FullKey = Key<FullConfig>;

impl<C> Key<C> {
    /// The flag, without its two hyphens.
    pub fn flag(&self) -> String {
        self.name.replace('.', "-")
    }

    /// True if a file holds it as `true` or `false`.
    pub fn is_switch(&self) -> bool {
        self.kind == "true|false"
    }

    /// The environment variable.
    pub fn variable(&self) -> String {
        env_var_name(self.name)
    }

    /// Effect of a change of this setting on the connections that stay open in an upgrade in place.
    #[doc(hidden)]
    pub fn open_connections(&self) -> OpenConnections {
        let declared = OPEN_CONNECTIONS.iter().find(|(name, _)| *name == self.name);
        declared.map_or(OpenConnections::Reconnect, |(_, effect)| *effect)
    }
}

/// Names that other programs have for settings, and the names here. They are too different to count as typos.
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

/// The key of this name, or else the name that is probably meant.
pub fn find(name: &str) -> Result<&'static Key, String> {
    find_setting_or_suggest(KEYS, name, str::to_owned)
}

/// The same as [`find`], among all settings.
pub fn find_full(name: &str) -> Result<&'static FullKey, String> {
    find_setting_or_suggest(FULL_KEYS, name, str::to_owned)
}

/// The key of this environment variable, or else the variable that is probably meant.
pub fn find_variable(name: &str) -> Result<&'static Key, String> {
    find_setting_or_suggest(KEYS, name, env_var_name)
}

pub(super) fn find_full_variable(name: &str) -> Result<&'static FullKey, String> {
    find_setting_or_suggest(FULL_KEYS, name, env_var_name)
}

/// The flag that is meant by one of another program: `--client` for `--port`.
pub fn flag_for_synonym(flag: &str) -> Option<String> {
    let write = |name: &str| format!("--{}", name.replace('.', "-"));
    SETTING_NAME_SYNONYMS.iter().find(|(other, _)| write(other) == flag).map(|(_, meant)| write(meant))
}

/// The key whose name is written as `text`, or else the text that is probably meant.
fn find_setting_or_suggest<C>(
    keys: &'static [Key<C>],
    text: &str,
    write: fn(&str) -> String,
) -> Result<&'static Key<C>, String> {
    if let Some(key) = keys.iter().find(|key| write(key.name) == text) {
        return Ok(key);
    }
    if let Some((_, meant)) = SETTING_NAME_SYNONYMS.iter().find(|(other, _)| write(other) == text) {
        return Err(write(meant));
    }
    let names: Vec<String> = keys.iter().map(|key| write(key.name)).collect();
    Err(most_similar_name(text, names.iter().map(String::as_str)).to_owned())
}

fn env_var_name(name: &str) -> String {
    format!("MOIM_{}", name.replace(['.', '-'], "_").to_uppercase())
}

/// The candidate with the smallest edit distance, ignoring case. The last part of a name is also compared alone, so
/// that a right name in the wrong section is found.
fn most_similar_name<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> &'a str {
    let last = |text: &str| text.rsplit('.').next().unwrap_or_default().to_string();
    let errors = |one: &str, other: &str| levenshtein(&one.to_lowercase(), &other.to_lowercase());
    candidates.min_by_key(|other| errors(name, other).min(1 + errors(&last(name), &last(other)))).unwrap_or_default()
}

macro_rules! keys {
    ($(in_config { $($base:tt)* } only_in_full_config { $($further:tt)* })+) => {
        /// The settings of a [`Config`].
        pub static KEYS: &[Key] = keys!($($($base)*)+);
        /// Every setting there is. Those of one section are adjacent, and the main settings come first, as in a TOML file.
        pub static FULL_KEYS: &[FullKey] = keys!($($($base)* $($further)*)+);
        /// This column is no field of [`Key`], because a new field would break the programs that name all of its fields.
        static OPEN_CONNECTIONS: &[(&str, OpenConnections)] = keys!(open_connections $($($base)* $($further)*)+);
    };
    (open_connections $($name:literal = $default:literal, $($field:ident).+ as $kind:ident $shown:literal, $effect:ident: $help:literal;)*) => {
        &[$(($name, OpenConnections::$effect)),*]
    };
    ($($name:literal = $default:literal, $($field:ident).+ as $kind:ident $shown:literal, $effect:ident: $help:literal;)*) => {
        &[$(Key {
            name: $name,
            default: $default,
            kind: $shown,
            help: $help,
            many: matches!(stringify!($kind).as_bytes(), b"list" | b"abilities" | b"host_ports" | b"networks" | b"paths_or_none"),
            set: |config, text| {
                config.$($field).+ = value::$kind::parse(text)?;
                Ok(())
            },
            show: |config| value::$kind::show(&config.$($field).+),
        }),*]
    };
}

keys! { in_config {
    "name" = "", name as name "NAME", Stay: "This node's name, unique in its cluster [default: the host name, and the client port if it is not 3000]";
    "data" = "data", data as path "DIR", Stay: "Folder for this node's log, snapshots and state";
    "client" = "0.0.0.0:3000", client as public_address "ADDR", Reconnect: "Address for chat clients, or only its port";
    "admin" = "127.0.0.1:3100", admin as address "ADDR", Stay: "Address for operators";
    "advertise-admin" = "", advertise_admin as host_port "HOST:PORT", Stay: "Address at which operators reach --admin, if that is another one";
    "admin-tokens-file" = "", admin_tokens_file as path_or_none "FILE", Stay: "Operators and the hashes of their tokens, from \"moim token admin\"; needed when --admin is not loopback";
    "peer" = "127.0.0.1:3200", peer as address "ADDR", Stay: "Address for the other nodes";
    "advertise-peer" = "", advertise_peer as host_port "HOST:PORT", Stay: "Address at which other nodes reach --peer, if that is another one";
    "join" = "", join as host_ports "HOST:PORT,…", Stay: "Peer addresses of nodes through which to find the cluster; this node's own may be among them";
    "expect" = "", expect as count_or_none "N", Stay: "Form a new cluster when N empty nodes have found each other [default: 1 without --join; with it, only join]";
    "cluster-secret-file" = "", cluster_secret_file as paths_or_none "FILE,…", Stay: "Secret that all nodes share; needed when --peer is not loopback. If there are several, the node proves the first and accepts all";
    "auth" = "", auth as auth "open|jwt|hook", Reconnect: "Way to identify users: by the client's own claim (open), by a signed token (jwt), or by your backend (hook)";
} only_in_full_config {
    "path" = "/socket.io", path as url_path "PATH", Recheck: "Path at which clients connect, like Socket.IO's option path; /socket.io is always served too";
} in_config {
    "namespaces" = "/,/normal-chat,/group-chat", namespaces as list "NS,…", Recheck: "Namespaces that clients may connect to; a pattern such as /t/{tenant}/chat stands for up to 1000";
    "origins" = "*", origins as list "ORIGIN,…", Reconnect: "Origins whose pages may connect, such as https://chat.example; * allows all [default with --auth hook: the server's own; for workers: their option cors]";
    "trusted-proxies" = "", trusted_proxies as networks "NETWORK,…", Reconnect: "Balancers in front, such as 10.0.0.0/8, whose reports of a client's address are trusted";
    "forwarded-header" = "x-forwarded-for", forwarded_header as text "NAME", Reconnect: "Header to which these balancers add a client's address";
    "proxy-protocol" = "false", proxy_protocol as switch "true|false", Reconnect: "True if connections from trusted proxies begin with a PROXY header (version 1 or 2)";
    "relay" = "", relay as list "EVENT,…", Recheck: "Events that are relayed to a room unchanged and are not stored";
    "can" = "react,read", can as abilities "ABILITY,…", Reconnect: "Further things that clients may do: some of edit, delete, react, read, direct and receipts, or all, or none";
    "user-info" = "", user_info as claim_or_none "NAME", Reconnect: "Claim of a token, or field of your backend's response, that other members may see; they then also see when the user was last online";
} only_in_full_config {
    "text-type" = "any", text_type as text_type "any|string", Stay: "Type of text that clients may send in messages and edits: any JSON value, or only a string";
} in_config {
    "tls.cert" = "", tls.cert as path_or_none "FILE", Reconnect: "Certificate of the client port in PEM, with those that signed it; reloaded when it changes";
    "tls.key" = "", tls.key as path_or_none "FILE", Reconnect: "Private key of tls.cert";
    "admin-tls.cert" = "", admin_tls.cert as path_or_none "FILE", Stay: "Certificate of the admin port";
    "admin-tls.key" = "", admin_tls.key as path_or_none "FILE", Stay: "Private key of admin-tls.cert";
    "peer-tls.cert" = "", peer_tls.cert as path_or_none "FILE", Stay: "Certificate that this node shows the other nodes, besides the secret";
    "peer-tls.key" = "", peer_tls.key as path_or_none "FILE", Stay: "Private key of peer-tls.cert";
    "peer-tls.ca" = "", peer_tls.ca as path_or_none "FILE", Stay: "Authorities that must have signed the certificates of other nodes; set it once all nodes have theirs";
    "peer-tls.names" = "", peer_tls.names as list "NAME,…", Stay: "Names of which each node's certificate must have one, where the authority signs those of other programs too";

    "jwt.keys" = "", jwt.keys as list "FILE,…", Recheck: "Files with an HMAC secret, PEM public keys or a JWKS, or https:// addresses of a JWKS; reloaded when they change";
    "jwt.plain-http" = "false", jwt.plain_http as switch "true|false", Stay: "True if keys may come from http:// addresses, in a network that nobody else can change";
    "jwt.issuer" = "", jwt.issuer as list "NAME,…", Reconnect: "Accepted issuers of tokens (iss) [default: any that has the key]";
    "jwt.audience" = "", jwt.audience as list "NAME,…", Reconnect: "Accepted audiences of tokens (aud) [default: tokens that name an audience are refused]";
    "jwt.leeway" = "30s", jwt.leeway as duration "TIME", Reconnect: "Largest difference between two clocks that is allowed for when a token expires";
    "jwt.user-claim" = "sub", jwt.user_claim as claim "NAME", Reconnect: "Claim with the user's name";
    "jwt.rooms-claim" = "rooms", jwt.rooms_claim as claim "NAME", Reconnect: "Claim with the rooms to read and write, such as https://chat.example/rooms";
    "jwt.read-claim" = "read", jwt.read_claim as claim "NAME", Reconnect: "Claim with further rooms to read";
    "jwt.namespaces-claim" = "namespaces", jwt.namespaces_claim as claim "NAME", Reconnect: "Claim with the namespaces to connect to";
    "jwt.guests" = "false", jwt.guests as switch "true|false", Reconnect: "True if clients without a token are admitted as guests";
    "hook.url" = "", hook.url as text "URL", Reconnect: "Address of your backend, which identifies the user of each client";
    "hook.headers" = "cookie,authorization", hook.headers as list "NAME,…", Reconnect: "Headers of a client that your backend gets";
    "hook.timeout" = "3s", hook.timeout as duration "TIME", Stay: "Timeout of a request to your backend, at hook.url or backend.url";
    "hook.keep" = "5m", hook.keep as duration "TIME", Reconnect: "Time in which a client reconnects without another request to your backend";
    "rights.namespaces" = "", rights.namespaces as list "PATTERN,…", Reconnect: "Namespaces for clients whose token has no claim namespaces; an empty list means all [default: all]";
    "rights.rooms" = "*", rights.rooms as list "PATTERN,…", Reconnect: "Rooms to read and write for clients whose token has no claim rooms; an empty list means none";
    "rights.read" = "", rights.read as list "PATTERN,…", Reconnect: "Further rooms to read for clients whose token has no claim read";
    "session.ttl" = "120s", session.ttl as duration "TIME", Stay: "Time for which a session is kept without a connection";
    "node.timeout" = "5s", node.timeout as duration "TIME", Stay: "Time after which a silent node is declared down; a third of it for one that was killed";
    "node.isolation" = "10s", node.isolation as duration "TIME", Stay: "Time after which a node without a leader disconnects its clients";
    "node.replace-after" = "10m", node.replace_after as duration "TIME", Stay: "Time after which an empty node may replace a dead one automatically";
    "drain.delay" = "1s", drain.delay as duration "TIME", Stay: "Time for the balancer to notice, before the first client is moved; longer while one polls /readyz every 2s or less";
    "drain.window" = "10s", drain.window as duration "TIME", Stay: "Shortest time over which clients are moved; longer while other nodes are behind with their connects";
    "drain.deadline" = "30s", drain.deadline as duration "TIME", Stay: "Longest time from SIGTERM to the end of the process";
    "history.size" = "1000", history.size as count "N", Stay: "Messages kept of each room";
    "history.ttl" = "7d", history.ttl as duration "TIME", Stay: "Time for which a room's messages are kept";
    "history.bytes" = "4MiB", history.bytes as bytes "SIZE", Stay: "Bytes of messages kept of each room; if not set, the default for each 1000 of history.size";
} only_in_full_config {
    "history.grace" = "0s", history_grace as duration "TIME", Stay: "Delay before a lower history limit takes effect, so that you can correct a mistake; 1d is recommended";
} in_config {
    "replay.limit" = "10000", replay.limit as count "N", Stay: "Entries that a recovering client is sent at most";
    "replay.bytes" = "8MiB", replay.bytes as bytes "SIZE", Stay: "Bytes that a recovering client is sent at most";
    "mid.window" = "10m", mid.window as duration "TIME", Stay: "Time for which a retried message is recognised";
    "mid.per-user" = "1024", mid.per_user as count "N", Stay: "Messages of one user that a retry is compared with";
    "presence.grace" = "20s", presence.grace as duration "TIME", Stay: "Time after which a user without a connection counts as offline; a deliberate disconnect() skips it";
    "presence.limit" = "1000", presence.limit as count "N", Stay: "Rooms with more members are not notified of who comes, goes, joins and leaves";
    "ping.interval" = "25s", ping.interval as duration "TIME", Reconnect: "Interval between two pings to a client; must be below the balancer's idle timeout";
    "ping.timeout" = "20s", ping.timeout as duration "TIME", Reconnect: "Timeout for a client's response to a ping";
    "limits.text" = "64KiB", limits.text as bytes "SIZE", Recheck: "Size of one message: its text and other fields, as JSON";
    "limits.packet" = "", limits.packet as bytes_or_none "SIZE", Reconnect: "Size of one packet of a client, like maxHttpBufferSize; if not set, 1MB or as much as limits.text needs";
    "limits.rooms-per-user" = "1000", limits.rooms_per_user as count "N", Stay: "Rooms that one user is a member of; direct conversations do not count";
    "limits.sessions-per-user" = "32", limits.sessions_per_user as count "N", Stay: "Sessions of one user that wait for a client to come back; if there are more, the oldest ends";
    "limits.connections-per-user" = "1000", limits.connections_per_user as count "N", Reconnect: "Connections of one user to one namespace; further ones are refused";
    "limits.connections" = "20000", limits.connections as count "N", Recheck: "Connections to one node; further clients are rejected";
    "limits.connections-per-address" = "12000", limits.connections_per_address as count "N", Recheck: "Connections of one client address to one node; IPv6 addresses count by /64";
    "limits.handshakes" = "5000", limits.handshakes as count "N", Stay: "Clients that connect to one node a second; further ones are queued";
    "limits.events" = "1000", limits.events as count "N", Stay: "Events of one connection a second; ten seconds' worth, or 1000, may come at once";
    "limits.bytes" = "8MiB", limits.bytes as bytes "SIZE", Stay: "Bytes that are read from one connection a second; a user may read four times as many of the state, and at least 32MiB";
    "limits.history-per-user" = "32MiB", limits.history_per_user as bytes "SIZE", Stay: "Bytes by which one user may make the state grow in an hour: messages, joins, reactions and all else";
    "limits.idle" = "620s", limits.idle as duration "TIME", Stay: "Time for which an unused connection is kept; must be longer than the balancer keeps it (Google Cloud: 600s)";
    "limits.queue-bytes" = "1MiB", limits.queue_bytes as bytes "SIZE", Stay: "Bytes queued for one socket before it is cut off";
    "disk.warn" = "80%", disk.warn as percent "PERCENT", Stay: "Used part of the data folder's disk above which the node warns; never while 4 GiB are free";
    "disk.stop" = "90%", disk.stop as percent "PERCENT", Stay: "Used part, 10% to 99%, above which the node takes no clients, so that its disk never runs full; never while 4 GiB are free";
    "log.filter" = "info", log.filter as log_filter "FILTER", Stay: "Filter for log lines, such as info or moim=debug";
    "log.format" = "text", log.format as log_format "text|json", Stay: "Format of log lines";
} only_in_full_config {
    "backend.url" = "", backend.url as text "URL", Stay: "Address of your backend for the events in backend.check and backend.forward";
    "backend.check" = "", backend.check as list "EVENT,…", Stay: "Events that your backend allows, refuses or changes first: some of message, edit, react and join";
    "backend.forward" = "", backend.forward as list "EVENT,…", Stay: "Events that your backend handles; its response is the client's ack";
    "backend.secret-file" = "", backend.secret_file as list "FILE,…", Stay: "Secret that signs the requests to backend.url and webhook.url, from \"moim token secret\"; reloaded when it changes. Several give several signatures";
    "backend.headers-file" = "", backend.headers_file as path_or_none "FILE", Stay: "Headers for the requests to backend.url, hook.url and webhook.url, in lines such as \"Authorization: Bearer TOKEN\"; reloaded when it changes";
    "webhook.url" = "", webhook.url as text "URL", Stay: "Address to which the cluster posts its events, in order and at least once";
    "webhook.events" = "", webhook.events as list "TYPE,…", Stay: "Types of these events, such as message,edited,deleted [default: all but those of sessions and nodes]";
    "webhook.timeout" = "15s", webhook.timeout as duration "TIME", Stay: "Timeout of a request to webhook.url";
    "webhook.backlog" = "256MiB", webhook.backlog as bytes "SIZE", Stay: "Bytes of undelivered events above which the oldest are dropped";
    "webhook.headers-file" = "", webhook.headers_file as path_or_none "FILE", Stay: "Headers that webhook.url gets instead of those of backend.headers-file";
    "workers.namespaces" = "", workers.namespaces as list "NS,…", Recheck: "Namespaces that your own Socket.IO program serves: names, patterns such as /t/{tenant}, or * for all. Without auth, the node then has no chat";
    "workers.timeout" = "1m", workers.timeout as duration "TIME", Stay: "Time for which a client waits for a worker before it has to reconnect";
    "workers.backlog" = "256MiB", workers.backlog as bytes "SIZE", Stay: "Bytes of events that may wait for workers on one node; clients that send more have to reconnect";
}}

/// The configuration with all defaults.
pub(super) fn default_config() -> FullConfig {
    let nobody: SocketAddr = ([127, 0, 0, 1], 0).into();
    let zero = Duration::ZERO;
    let base = Config {
        name: String::new(),
        data: Default::default(),
        client: nobody,
        admin: nobody,
        advertise_admin: None,
        admin_tokens_file: None,
        peer: nobody,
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
        text_type: TextType::Any,
        history_grace: zero,
        backend: Default::default(),
        webhook: Default::default(),
        workers: Default::default(),
    };
    for key in FULL_KEYS {
        (key.set)(&mut config, key.default).expect("a test parses every default");
    }
    config
}

/// Sets `key`. An error names `origin`, where the value was written.
pub(super) fn apply_setting<C>(config: &mut C, key: &Key<C>, text: &str, origin: &str) -> Result<(), Problem> {
    (key.set)(config, text).map_err(|why| Problem::new(format!("{origin}: {why}")))
}
