//! The new process's side of an upgrade in place: it rejoins its cluster, and serves the connections that its
//! predecessor left open.

use std::time::Duration;

use futures_util::FutureExt;
use moim_raft::level;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    UpgradeClientImpact,
    changed_settings::ChangedSettings,
    client_resumer::{InheritedClientResumer, ResumedClients},
    inherited_state::{Inheritance, InheritedState},
    leaving_clients::close_leaving_clients,
    presence,
};
use crate::{
    client::accept::inherited_connections::InheritedConnections, node::Node, observe::health::Cause,
    socketio::service::ClientPortService,
};

/// If this node takes longer to rejoin its cluster, its clients are disconnected and recover on other nodes.
const UPGRADE_REJOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the idle [tunnels](super::proxied_websockets) wait for this node's own clients to be resumed. Earlier
/// versions close a tunnel ten seconds after it was parked.
const IDLE_TUNNELS_DELAY_MAX: Duration = Duration::from_secs(2);
const REJOIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Causes of unreadiness that come from a setting (`join`, `disk.stop`), so that waiting does not help.
const UNREADY_BY_SETTINGS: [Cause; 2] = [Cause::Elsewhere, Cause::Disk];

/// Resumes the inherited connections as soon as this node has rejoined its cluster, and admits new clients. Then closes
/// the clients that have to reconnect. A node that does not rejoin in time requests a rollback, or drops its clients.
pub(crate) async fn resume_inherited_clients(
    node: &Node,
    state: InheritedState,
    service: ClientPortService,
    client_port: InheritedConnections,
) {
    let has_rejoined = timeout(UPGRADE_REJOIN_TIMEOUT, wait_until_rejoined(node)).await.is_ok();
    if !has_rejoined && let Some(why) = state.read(|inheritance| rollback_reason(node, inheritance)) {
        node.upgrade.rollback_reason.send_replace(Some(why));
        return;
    }
    let Some(mut inheritance) = state.take() else { return };
    // Admin requests wait until here, because a rollback could not hand back one that has begun.
    node.upgrade.admin_port.resume(std::mem::take(&mut inheritance.admin).connections);
    let clients_before_upgrade = inheritance.client_count() + inheritance.record.closed;
    if has_rejoined {
        tracing::info!(clients = inheritance.client_count(), "upgrading in place: the clients are resumed");
    } else {
        tracing::warn!("this node cannot find its cluster. Its clients are disconnected, and recover on other nodes");
        inheritance.drop_clients();
    }

    let changes = inheritance.changed_settings(node);
    {
        let mut evidence = node.sessions.evidence.lock();
        evidence.inherited_rights_are_stale = changes.must_all_reconnect;
        evidence.admitted_credentials = std::mem::take(&mut inheritance.record.admitted_credentials);
    }
    node.inherit_verdict(inheritance.record.verdict.take());

    let silent_since = inheritance.record.silent_since;
    let failed = inheritance.record.failed.take();
    let inherited_count = inheritance.client_count();
    let resumed = resume_clients(node, inheritance, &changes, service, &client_port).await;
    let were_some_not_kept = resumed.kept < inherited_count;
    let impact = UpgradeClientImpact {
        kept: resumed.kept,
        closed: clients_before_upgrade - resumed.kept,
        leaving: resumed.leaving.len(),
        changed: if were_some_not_kept { changes.names.clone() } else { Vec::new() },
        #[expect(clippy::disallowed_methods, reason = "measures the silence of an upgrade, which is only shown")]
        silence_ms: silent_since.elapsed().unwrap_or_default().as_millis() as u64,
        failed,
    };
    log_impact(&impact);
    node.upgrade.client_impact.send_replace(Some(impact));
    // This does not wait. It starts the timeout for the workers to resume their links.
    node.workers.await_paused_links();
    close_leaving_clients(node, resumed.leaving, &changes, || node.upgrade.count_client_as_left()).await;
}

async fn wait_until_rejoined(node: &Node) {
    while node.health.check_admission().is_err() {
        sleep(REJOIN_POLL_INTERVAL).await;
    }
}

/// Returns why a node that is not ready in time should roll back: its cluster refuses it, or its new settings are to
/// blame. A node that is merely slow continues, because the predecessor would be just as slow.
fn rollback_reason(node: &Node, inheritance: &Inheritance) -> Option<String> {
    if !inheritance.can_roll_back() {
        return None;
    }
    let status = node.store.status();
    if status.refused.is_some() {
        return status.refused;
    }
    // The cluster's level may rise once this version has started, leaving the predecessor unable to open the data.
    let knows_higher_level = inheritance.record.former_max_level < Some(level::KNOWN.max);
    let may_raise_level = status.started && knows_higher_level;
    if may_raise_level || !inheritance.changed_settings(node).has_changes {
        return None;
    }
    // If the cluster still lists this node's old name or address, every cause of unreadiness justifies a rollback.
    let own_entry = status.peers.iter().find(|(id, _)| *id == status.node);
    let has_stale_entry =
        own_entry.is_some_and(|(_, registered)| registered != moim_raft::internal::own_peer(&node.store));
    let mut reasons = node.health.not_ready_causes().into_iter();
    reasons.find(|reason| has_stale_entry || UNREADY_BY_SETTINGS.contains(&reason.cause)).map(|reason| reason.why)
}

async fn resume_clients(
    node: &Node,
    Inheritance { record, sockets, proxied, .. }: Inheritance,
    changes: &ChangedSettings,
    service: ClientPortService,
    client_port: &InheritedConnections,
) -> ResumedClients {
    let proxied = proxied.reserve(client_port);
    let own_batches_finished = CancellationToken::new();
    let own_clients = async {
        let mut resumer = InheritedClientResumer::new(node, changes, record.played, service, client_port);
        // Polling sessions go first, because their requests are waiting at the port and must find them.
        resumer.resume_polling(record.polling).await;
        let websockets = resumer.queue_websockets(sockets.into_iter().zip(record.clients));
        node.upgrade.accept_switch.send_replace(true);
        resumer.resume_websockets(websockets).await;
        own_batches_finished.cancel();
        let resumed = resumer.wait_until_resumed().await;

        node.workers.end_unkept_sockets();
        for ((ns, room), newest_dropped) in record.expiries {
            node.chat.seats.queue_expiry(ns, room, newest_dropped);
        }
        if resumed.kept + resumed.leaving.len() > 0 {
            presence::emit_presence_changes(node, &record.online, record.played);
        }
        resumed
    };

    // The handshakes of idle tunnels would compete with this node's own clients for the CPU.
    let idle_start = timeout(IDLE_TUNNELS_DELAY_MAX, own_batches_finished.cancelled()).map(drop);
    let (mut resumed, (proxied_clients, lost_tunnels)) =
        tokio::join!(own_clients, proxied.resume(node, client_port, idle_start));

    if changes.must_all_reconnect {
        resumed.leaving.extend(proxied_clients);
    } else {
        // A client whose tunnel was lost has been counted as resumed, but is in fact closed.
        resumed.kept = (resumed.kept + proxied_clients.len()).saturating_sub(lost_tunnels);
    }
    resumed
}

fn log_impact(UpgradeClientImpact { kept, closed, leaving, changed, silence_ms, failed }: &UpgradeClientImpact) {
    match failed {
        None => tracing::info!(kept, closed, silence_ms, "upgraded in place"),
        Some(why) => {
            tracing::warn!(kept, closed, silence_ms, "not upgraded, continuing with the current binary: {why}")
        }
    }
    if *leaving > 0 || !changed.is_empty() {
        tracing::info!(settings = changed.join(","), "clients have to reconnect, because settings have changed");
    }
}
