//! The router's interface to its node, as a trait so that the router's golden scripts can run without one.

use std::net::SocketAddr;

use moim_raft::{
    Ticket,
    command::{Command, Incarnation, NodeId, NodeInfo, SessionEpoch, Sid, Stamp},
    level::Level,
};

use super::message::NodeAddress;
use crate::session::{
    Sessions,
    clients::{Client, Clients},
    graceful_close::close_without_notice,
    offsets::EventEncoder,
    seat::SeatBounds,
};

/// The router calls these functions under its lock, so none may wait.
pub trait RouterNode: Send + Sync {
    fn id(&self) -> NodeId;
    fn incarnation(&self) -> Incarnation;
    /// The cluster's time.
    fn time(&self) -> Stamp;
    fn is_leader(&self) -> bool;
    fn is_stopping(&self) -> bool;
    /// The cluster's members, all of which each worker dials.
    fn members(&self) -> Vec<NodeAddress>;
    fn cluster_supports(&self, feature: Level) -> bool;
    /// The epoch of this session's last resume, on any node.
    fn last_resume(&self, sid: &Sid) -> Option<SessionEpoch>;

    fn clients(&self) -> &Clients;
    fn encoder(&self) -> &EventEncoder;
    fn seat_bounds(&self) -> SeatBounds;

    fn propose(&self, command: Command);
    fn report_loss(&self, epoch: SessionEpoch);
    fn end_session(&self, epoch: SessionEpoch);
    /// Starts closing a client's transport, once the packets in its seats are written.
    fn close_client(&self, client: Client);
}

impl RouterNode for Sessions {
    fn id(&self) -> NodeId {
        self.store.node()
    }

    fn incarnation(&self) -> Incarnation {
        self.store.incarnation()
    }

    fn time(&self) -> Stamp {
        self.store.time()
    }

    fn is_leader(&self) -> bool {
        self.store.status().leader == Some(self.id())
    }

    fn is_stopping(&self) -> bool {
        self.told_to_stop.is_cancelled()
    }

    fn members(&self) -> Vec<NodeAddress> {
        moim_raft::internal::member_nodes(&self.store)
            .into_iter()
            .map(|node| NodeAddress { id: node.id.to_string(), address: dialable_address(&node.info), live: node.live })
            .collect()
    }

    fn cluster_supports(&self, feature: Level) -> bool {
        self.store.cluster_supports(feature)
    }

    fn last_resume(&self, sid: &Sid) -> Option<SessionEpoch> {
        self.store.read(|state| state.last_worker_resume(sid))
    }

    fn clients(&self) -> &Clients {
        &self.clients
    }

    fn encoder(&self) -> &EventEncoder {
        &self.encoder
    }

    fn seat_bounds(&self) -> SeatBounds {
        SeatBounds { queue_bytes_max: self.limits.queue_bytes_max, slow: self.metrics.slow_consumers_counter() }
    }

    fn propose(&self, command: Command) {
        self.store.propose(command, Ticket::fire_and_forget());
    }

    fn report_loss(&self, epoch: SessionEpoch) {
        self.losses.report(epoch);
    }

    fn end_session(&self, epoch: SessionEpoch) {
        Sessions::end_session(self, epoch);
    }

    fn close_client(&self, client: Client) {
        self.tasks.spawn(close_without_notice(client));
    }
}

/// The address of a node's admin port. If that listens on all interfaces, the host of its peer address is used.
fn dialable_address(info: &NodeInfo) -> String {
    match (info.admin.parse::<SocketAddr>(), info.peer.rsplit_once(':')) {
        (Ok(admin), Some((host, _))) if admin.ip().is_unspecified() => format!("{host}:{}", admin.port()),
        _ => info.admin.clone(),
    }
}
