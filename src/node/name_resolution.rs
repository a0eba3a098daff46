//! Keeps the DNS names that a node uses resolved, saves their addresses, and reports slow or failing lookups.

use std::{collections::BTreeSet, time::Duration};

use moim_raft::{
    cluster::progress::{Stall, StallCause},
    disk::address_file,
    raft::Peer,
    resolver::{self, Host, KnownAddresses},
    tick::Ticker,
};

use super::Node;
use crate::limits::log_throttle::LogThrottle;

const NAME_CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Node {
    /// Resolves the names of the other nodes and of this node's URLs before a connection needs them. `saved` is the
    /// content of the node's address file. Never returns.
    pub(crate) async fn maintain_name_resolution(&self, mut saved: KnownAddresses) {
        let mut ticker = Ticker::new(NAME_CHECK_INTERVAL);
        let mut failing = BTreeSet::new();
        loop {
            // The resolver refreshes a name only while its `Host` is held.
            let _in_use = self.peer_hosts();
            resolver::refresh();
            failing = self.report_lookup_problems(&failing);
            let resolved = resolver::known_addresses();
            if resolved.iter().any(|(name, addresses)| saved.get(name) != Some(addresses)) {
                self.save_addresses(resolved.clone()).await;
                saved = resolved;
            }
            ticker.tick().await;
        }
    }

    /// True if `stall` only concerns links to nodes whose names do not resolve. Its usual advice would then mislead.
    pub(crate) fn is_caused_by_name_resolution(&self, stall: &Stall) -> bool {
        let problems = resolver::problems();
        let mut failing = self.peer_hosts();
        failing.retain(|(_, host)| problems.iter().any(|problem| problem.name == host.name()));
        let is_failing = |name: &String| failing.iter().any(|(peer, _)| peer.name == *name);
        stall.cause == StallCause::Link && !failing.is_empty() && stall.peers.iter().all(is_failing)
    }

    fn peer_hosts(&self) -> Vec<(Peer, Host)> {
        let others = self.store.status().peers.into_iter().filter(|(id, _)| *id != self.store.node());
        let with_host = |(_, peer): (_, Peer)| resolver::host_and_port(&peer.addr).ok().map(|(host, _)| (peer, host));
        others.filter_map(with_host).collect()
    }

    /// Updates the metric, logs what changed since the names in `before` were failing, and returns those failing now.
    fn report_lookup_problems(&self, before: &BTreeSet<String>) -> BTreeSet<String> {
        static LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));
        const RECOVERY_SUBJECT: &str = "";
        let problems = resolver::problems();
        self.sessions.metrics.failing_names.set(problems.len() as i64);
        for problem in &problems {
            if !before.contains(&problem.name) && LOG_THROTTLE.is_due(&problem.name) {
                tracing::warn!("{problem}");
            }
        }
        if problems.is_empty() && !before.is_empty() && LOG_THROTTLE.is_due(RECOVERY_SUBJECT) {
            tracing::info!("name resolution works again");
        }
        problems.into_iter().map(|problem| problem.name).collect()
    }

    async fn save_addresses(&self, resolved: KnownAddresses) {
        let data = self.config.data.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || address_file::write(&data, &resolved)).await {
            tracing::warn!("this node will need DNS on its next start: {}", error.why());
        }
    }
}
