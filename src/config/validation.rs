//! Checks that settings are consistent with each other, and warns about combinations that are probably mistakes.

use moim_raft::propose::TEXT_BYTES_MAX;

use super::{Auth, Config, FullConfig, Problem, backend_urls, keys::KEYS, value};
use crate::{client, protocol::reserved_names, socketio::namespaces::ServedNamespaces};

/// The size of a message with a few sentences and fields. If `history.bytes` allows less per message, a room may never
/// reach `history.size`.
const ORDINARY_MESSAGE_BYTES: usize = 1 << 10;

impl Config {
    /// Returns warnings about settings that are allowed but rarely intended.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.contradicting_limits();
        if let Some(all) = self.trusted_proxies.iter().find(|network| network.prefix_len() == 0) {
            warnings.push(format!(
                "trusted-proxies = {all} lets every client spoof its address: list only your load balancers"
            ));
        }
        if self.auth == Some(Auth::Hook)
            && let Ok(url) = backend_urls::parse_url_setting(&self.hook.url)
            && !backend_urls::is_https_or_loopback(&url)
            && backend_urls::forwards_browser_credentials(self)
        {
            warnings.push(format!(
                "hook.url: users' cookies are sent to {} in clear text: use https://",
                url.host().unwrap_or_default()
            ));
        }
        for key in KEYS.iter().filter(|key| key.many) {
            let list = (key.show)(self);
            let is_one_name_in_brackets = list.starts_with('[') && list.ends_with(']') && !list.contains(',');
            if is_one_name_in_brackets {
                warnings.push(format!(
                    "{}: the brackets of {list} are part of the name; remove them if they were meant as a list",
                    key.name
                ));
            }
        }
        warnings
    }

    /// Warns about limits that cannot be reached because another applies first.
    fn contradicting_limits(&self) -> Vec<String> {
        let bytes = value::bytes::show;
        let time = value::duration::show;
        let mut warnings = Vec::new();
        let capacity = self.history.bytes / ORDINARY_MESSAGE_BYTES;
        let has_both_limits = self.history.size != usize::MAX && self.history.bytes != usize::MAX;
        if has_both_limits && capacity < self.history.size {
            warnings.push(format!(
                "history.bytes ({}) holds {capacity} messages of {}, so a room may lose messages long before history.size \
                 ({}): raise history.bytes, or lower history.size",
                bytes(&self.history.bytes), bytes(&ORDINARY_MESSAGE_BYTES), self.history.size
            ));
        }
        if self.history.ttl < self.session.ttl {
            warnings.push(format!(
                "history.ttl ({}) is shorter than session.ttl ({}), so a client that returns in time may not recover: \
                 raise history.ttl",
                time(&self.history.ttl),
                time(&self.session.ttl)
            ));
        }
        if self.limits.bytes < ORDINARY_MESSAGE_BYTES {
            warnings.push(format!(
                "limits.bytes ({}) lets a client send less than one ordinary message a second: check its unit",
                bytes(&self.limits.bytes)
            ));
        }
        for (name, limit) in
            [("limits.packet", self.limits.packet_bytes()), ("limits.history-per-user", self.limits.history_per_user)]
        {
            if limit < self.limits.text {
                warnings.push(format!(
                    "{name} ({}) is less than one message of limits.text ({}): raise it, or lower limits.text",
                    bytes(&limit),
                    bytes(&self.limits.text)
                ));
            }
        }
        warnings
    }

    /// Checks for inconsistent settings, which would otherwise cause errors much later. `derives_peer_address` is true
    /// if the node discovers its own address.
    pub(crate) fn check(&self, derives_peer_address: bool) -> Result<(), Problem> {
        self.check_addresses(derives_peer_address)?;
        self.check_expected_nodes()?;
        self.check_authentication()?;
        self.check_timeouts()?;
        self.check_nonzero_limits()?;
        self.check_sizes()?;
        self.check_disk_thresholds()?;
        self.check_namespaces_and_origins()?;
        self.check_tls()?;
        self.proxies()?;
        self.check_relayed_events()
    }

    fn check_addresses(&self, derives_peer_address: bool) -> Result<(), Problem> {
        let addresses = [("client", self.client), ("admin", self.admin), ("peer", self.peer)];
        for (index, (flag, address)) in addresses.iter().enumerate() {
            for (other_flag, other_address) in &addresses[index + 1..] {
                ensure(
                    address.port() == 0 || address.port() != other_address.port(),
                    format!("--{flag} and --{other_flag} are both on port {}; give each its own", address.port()),
                )?;
            }
        }
        ensure(
            self.admin.ip().is_loopback() || self.admin_tokens_file.is_some(),
            format!(
                "--admin {} can be reached from other machines, so operators need tokens: list them in a file and pass \
                 it as --admin-tokens-file (\"moim token admin\" generates a token and its line), or choose a \
                 loopback address",
                self.admin
            ),
        )?;
        ensure(
            self.peer.ip().is_loopback() || self.cluster_secret_file.is_some(),
            format!(
                "--peer {} can be reached from other machines, so nodes must authenticate each other: give every node \
                 the same --cluster-secret-file, or a loopback --peer",
                self.peer
            ),
        )?;
        ensure(
            !self.peer.ip().is_unspecified() || self.advertise_peer.is_some() || derives_peer_address,
            format!(
                "--peer {} is not an address that other nodes can connect to; set one with --advertise-peer",
                self.peer
            ),
        )
    }

    fn check_expected_nodes(&self) -> Result<(), Problem> {
        if let Some(expect) = self.expect {
            ensure(expect >= 1, "--expect must be at least 1; leave it out to join an existing cluster".into())?;
            ensure(
                expect == 1 || !self.join.is_empty(),
                format!("--expect {expect} needs --join with the peer addresses of the {expect} nodes"),
            )?;
            // The join list need not include this node.
            ensure(
                self.join.is_empty() || expect <= self.join.len() + 1,
                format!("--expect {expect} cannot be met: --join lists only {}; list all nodes", self.join.len()),
            )?;
        }
        Ok(())
    }

    fn check_authentication(&self) -> Result<(), Problem> {
        ensure(
            self.auth != Some(Auth::Jwt) || !self.jwt.keys.is_empty(),
            "--auth jwt needs the keys that tokens are signed with: give their files with --jwt-keys. \"(umask 077; \
             set -C; moim token secret > jwt.secret)\" generates one"
                .into(),
        )?;
        if self.auth == Some(Auth::Hook) {
            backend_urls::parse_hook_settings(self).map_err(Problem::new)?;
            ensure(
                !self.hook.timeout.is_zero(),
                "hook.timeout must be longer than 0s, or nobody could connect".into(),
            )?;
        }
        Ok(())
    }

    fn check_timeouts(&self) -> Result<(), Problem> {
        let shown = value::duration::show;
        ensure(
            self.node.isolation > self.node.timeout,
            format!(
                "node.isolation ({}) must be longer than node.timeout ({}), or nodes disconnect clients before they are declared down",
                shown(&self.node.isolation),
                shown(&self.node.timeout)
            ),
        )?;
        ensure(
            self.session.ttl >= self.node.isolation * 3,
            format!(
                "session.ttl ({}) must be at least three times node.isolation ({}), or sessions expire before their \
                 node's failure is detected; set it to {} or more",
                shown(&self.session.ttl),
                shown(&self.node.isolation),
                shown(&(self.node.isolation * 3))
            ),
        )?;
        ensure(
            self.drain.delay + self.drain.window < self.drain.deadline,
            format!(
                "drain.delay ({}) and drain.window ({}) must together be shorter than drain.deadline ({})",
                shown(&self.drain.delay),
                shown(&self.drain.window),
                shown(&self.drain.deadline)
            ),
        )?;
        for (name, time) in [
            ("node.timeout", self.node.timeout),
            ("ping.interval", self.ping.interval),
            ("ping.timeout", self.ping.timeout),
        ] {
            ensure(!time.is_zero(), format!("{name} must be longer than 0s"))?;
        }
        Ok(())
    }

    fn check_nonzero_limits(&self) -> Result<(), Problem> {
        for (name, count) in [
            ("limits.sessions-per-user", self.limits.sessions_per_user),
            ("limits.connections-per-user", self.limits.connections_per_user),
            ("limits.connections", self.limits.connections),
            ("limits.connections-per-address", self.limits.connections_per_address),
            ("limits.handshakes", self.limits.handshakes),
            ("limits.events", self.limits.events),
            ("limits.bytes", self.limits.bytes),
        ] {
            ensure(count > 0, format!("{name} must be 1 or more, or nobody could connect"))?;
        }
        for (name, is_zero, instead) in [
            ("history.size", self.history.size == 0, "\"none\""),
            ("history.ttl", self.history.ttl.is_zero(), "\"none\""),
            ("history.bytes", self.history.bytes == 0, "\"none\""),
            ("limits.text", self.limits.text == 0, "a large number"),
            ("limits.rooms-per-user", self.limits.rooms_per_user == 0, "a large number"),
        ] {
            ensure(
                !is_zero,
                format!("{name} = 0 does not mean \"no limit\": nothing would be kept or accepted; use {instead}"),
            )?;
        }
        Ok(())
    }

    fn check_sizes(&self) -> Result<(), Problem> {
        ensure(
            self.limits.text <= TEXT_BYTES_MAX,
            format!(
                "limits.text ({}) must be {} or less, the largest message that the log accepts",
                value::bytes::show(&self.limits.text),
                value::bytes::show(&TEXT_BYTES_MAX)
            ),
        )?;
        ensure(
            (1 << 10..=16 << 20).contains(&self.limits.packet_bytes()),
            format!(
                "limits.packet ({}) must be 1KiB to 16MiB; send larger files over HTTP",
                value::bytes::show(&self.limits.packet_bytes())
            ),
        )?;
        for (name, bytes) in [
            ("limits.queue-bytes", self.limits.queue_bytes),
            ("history.bytes", self.history.bytes),
            ("replay.bytes", self.replay.bytes),
        ] {
            ensure(
                bytes > self.limits.text,
                format!("{name} ({}) must hold at least one message of limits.text", value::bytes::show(&bytes)),
            )?;
        }
        Ok(())
    }

    fn check_disk_thresholds(&self) -> Result<(), Problem> {
        ensure(
            self.disk.warn <= self.disk.stop && (10..100).contains(&self.disk.stop),
            format!(
                "disk.warn ({}%) must not be above disk.stop ({}%), which must be 10% to 99%",
                self.disk.warn, self.disk.stop
            ),
        )
    }

    fn check_namespaces_and_origins(&self) -> Result<(), Problem> {
        ensure(!self.namespaces.is_empty(), "namespaces must name at least one, such as /".into())?;
        ServedNamespaces::new(self.namespaces.iter().map(String::as_str))
            .map_err(|why| Problem::new(format!("namespaces: {why}")))?;
        client::AllowedOrigins::new(&self.origins).map_err(|why| Problem::new(format!("origins: {why}")))?;
        Ok(())
    }

    fn check_tls(&self) -> Result<(), Problem> {
        let peer_tls = &self.peer_tls;
        for (name, cert, key) in [
            ("tls", &self.tls.cert, &self.tls.key),
            ("admin-tls", &self.admin_tls.cert, &self.admin_tls.key),
            ("peer-tls", &peer_tls.cert, &peer_tls.key),
        ] {
            ensure(
                cert.is_some() == key.is_some(),
                format!(
                    "{name}.cert and {name}.key must be set together: give the certificate and its private key, or \
                     neither"
                ),
            )?;
        }
        ensure(
            peer_tls.ca.is_none() || peer_tls.cert.is_some(),
            "peer-tls.ca requires certificates from all nodes, so this one needs its own too: set peer-tls.cert and \
             peer-tls.key"
                .into(),
        )?;
        ensure(
            peer_tls.names.is_empty() || peer_tls.ca.is_some(),
            "peer-tls.names requires peer-tls.ca: set it to the CA that signs the nodes' certificates".into(),
        )?;
        ensure(
            peer_tls.cert.is_none() || self.cluster_secret_file.is_some(),
            "peer-tls requires the cluster's secret, without which nodes do not encrypt: give every node the same \
             --cluster-secret-file"
                .into(),
        )
    }

    fn check_relayed_events(&self) -> Result<(), Problem> {
        if let Some(name) = self.relay.iter().find(|name| reserved_names::is_reserved_event_name(name)) {
            return Err(Problem::new(format!(
                "relay: \"{name}\" is reserved by moim or Socket.IO; choose another name"
            )));
        }
        Ok(())
    }
}

impl FullConfig {
    /// A `node.take-votes` node must never form a cluster: if all such nodes were lost, their replacements would serve
    /// an empty chat.
    pub(super) fn check_take_votes(&self) -> Result<(), Problem> {
        if !self.take_votes {
            return Ok(());
        }
        ensure(
            !self.join.is_empty(),
            "node.take-votes needs --join, because such a node never forms a cluster. Start the first node without \
             node.take-votes, and let the others join it"
                .into(),
        )?;
        ensure(
            self.expect.is_none(),
            "node.take-votes cannot be combined with --expect, because new machines could form a second, empty \
             cluster: remove --expect. Only the nodes that form the cluster need it, at their first start"
                .into(),
        )
    }
}

fn ensure(condition: bool, error: String) -> Result<(), Problem> {
    if condition { Ok(()) } else { Err(Problem::new(error)) }
}
