//! Logs changes in the cluster's state at the default level: this node's readiness, the leader, and nodes that leave or
//! return.
//!
//! After an incident, operators read all nodes' logs side by side, so each log also records what its node saw of the
//! others.

use std::collections::BTreeMap;

use moim_raft::Store;

use super::health::{self, NodeHealth};

/// The cluster as a node sees it at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ClusterStatusSnapshot {
    /// The `/readyz` word and its explanation, or `None` if the node is ready.
    not_ready: Option<(&'static str, String)>,
    /// Name and term of the leader, if this node has contact with one.
    leader: Option<(String, u64)>,
    /// The other nodes, by name.
    others: BTreeMap<String, PeerState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PeerState {
    is_live: bool,
    starts: u64,
}

#[derive(Default)]
pub struct ClusterStatusLogger(Option<ClusterStatusSnapshot>);

impl ClusterStatusLogger {
    /// Logs the changes since the last call. Called periodically.
    pub fn log_changes(&mut self, health: &NodeHealth, store: &Store) {
        let status = store.status();
        let name = |id| status.peers.iter().find(|(peer, _)| *peer == id).map(|(_, peer)| peer.name.clone());
        let leader = health::recently_seen_leader(&status).and_then(name).map(|name| (name, status.term));
        let nodes = moim_raft::internal::member_nodes(store);
        let others = nodes.iter().filter(|node| node.id != status.node);
        let reason = health.not_ready_reasons().into_iter().next().or_else(|| health.withdrawal());
        let now = ClusterStatusSnapshot {
            not_ready: reason.map(|reason| (reason.word, reason.why)),
            leader,
            others: others
                .filter_map(|node| Some((name(node.id)?, PeerState { is_live: node.live, starts: node.incarnation })))
                .collect(),
        };

        // The first call compares with an empty word, which differs from any real state, so readiness is always logged.
        let before = self.0.take().unwrap_or_else(|| ClusterStatusSnapshot {
            not_ready: Some(("", String::new())),
            ..ClusterStatusSnapshot::default()
        });
        for line in describe_status_changes(&before, &now) {
            tracing::info!("{line}");
        }
        // Remember the last leader while there is none, so that its return is not logged as a change.
        self.0 = Some(ClusterStatusSnapshot { leader: now.leader.clone().or(before.leader), ..now });
    }
}

fn describe_status_changes(before: &ClusterStatusSnapshot, now: &ClusterStatusSnapshot) -> Vec<String> {
    let mut lines = Vec::new();
    let word = |snapshot: &ClusterStatusSnapshot| snapshot.not_ready.as_ref().map(|(word, _)| *word);
    if word(before) != word(now) {
        lines.push(match &now.not_ready {
            Some((word, why)) => format!("not ready ({word}): {why}"),
            None => "ready for clients".to_owned(),
        });
    }
    if now.leader != before.leader
        && let Some((name, term)) = &now.leader
    {
        lines.push(format!("{name} leads, in term {term}"));
    }
    for (name, peer) in &now.others {
        let Some(earlier) = before.others.get(name) else { continue };
        if earlier.is_live && !peer.is_live {
            lines.push(format!("{name} is gone"));
        } else if !earlier.is_live && peer.is_live {
            lines.push(format!("{name} is back"));
        } else if peer.is_live && peer.starts > earlier.starts {
            // The node restarted before the others noticed its absence.
            lines.push(format!("{name} has restarted"));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cluster_status_change_is_logged_once() {
        let others = |is_live, starts| BTreeMap::from([("b".to_owned(), PeerState { is_live, starts })]);
        let isolated = Some(("isolated", "no leader was heard for 3000 ms".to_owned()));
        let snapshot = |not_ready: &Option<_>, leader: Option<(&str, u64)>, is_live| ClusterStatusSnapshot {
            not_ready: not_ready.clone(),
            leader: leader.map(|(name, term)| (name.to_owned(), term)),
            others: others(is_live, 3),
        };
        let healthy = snapshot(&None, Some(("b", 4)), true);
        let cut_off = snapshot(&isolated, None, true);
        let still_cut_off = snapshot(&Some(("isolated", "no leader was heard for 3250 ms".to_owned())), None, true);
        let b_gone = snapshot(&None, Some(("a", 5)), false);
        let b_back = snapshot(&None, Some(("a", 5)), true);
        let b_restarted = ClusterStatusSnapshot { others: others(true, 4), ..b_back.clone() };

        let changes = describe_status_changes;
        assert_eq!(changes(&healthy, &cut_off), ["not ready (isolated): no leader was heard for 3000 ms"]);
        assert!(changes(&cut_off, &still_cut_off).is_empty());
        assert_eq!(changes(&still_cut_off, &b_gone), ["ready for clients", "a leads, in term 5", "b is gone"]);
        assert_eq!(changes(&b_gone, &b_back), ["b is back"]);
        assert!(changes(&b_back, &b_back).is_empty());
        assert_eq!(changes(&b_back, &b_restarted), ["b has restarted"]);
    }
}
