//! A fake node for the router's golden scripts: the real state machine, without a log, a disk or a port.

use moim_raft::{
    command::{Batch, Command, Incarnation, NodeId, NodeInfo, SessionEpoch, Sid, Stamp},
    level::{self, Level},
    state::{AppliedCommand, BatchOutcome, State},
};
use parking_lot::Mutex;
use prometheus::IntCounter;

use crate::{
    session::{
        clients::{Client, Clients},
        offsets::EventEncoder,
        seat::SeatBounds,
    },
    socketio::socket_sink::DEFAULT_SEND_QUEUE_BYTES,
    workers::{message::NodeAddress, router_node::RouterNode},
};

#[derive(Default)]
pub struct ScriptNode {
    pub state: Mutex<State>,
    /// Commands that are waiting for a `commit`.
    pub proposed: Mutex<Vec<Command>>,
    last_batch: Mutex<u64>,
    clients: Clients,
    encoder: EventEncoder,
}

impl ScriptNode {
    pub fn start() -> Self {
        let node = Self::default();
        node.apply(Command::Started(NodeInfo { levels: level::KNOWN, ..NodeInfo::default() }));
        node.apply(Command::SetLevel(level::KNOWN.max));
        node
    }

    pub fn apply(&self, command: Command) -> AppliedCommand {
        let mut sequence = self.last_batch.lock();
        *sequence += 1;
        let batch = Batch {
            node: self.id(),
            incarnation: self.incarnation(),
            sequence: *sequence,
            stamp: self.time(),
            commands: vec![command],
        };
        match self.state.lock().apply(&batch) {
            BatchOutcome::Applied(mut commands) => commands.remove(0),
            BatchOutcome::Skipped(why) => panic!("the batch is skipped: {why:?}"),
        }
    }
}

impl RouterNode for ScriptNode {
    fn id(&self) -> NodeId {
        1
    }

    fn incarnation(&self) -> Incarnation {
        1
    }

    fn time(&self) -> Stamp {
        1000
    }

    fn is_leader(&self) -> bool {
        true
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn members(&self) -> Vec<NodeAddress> {
        Vec::new()
    }

    fn cluster_supports(&self, feature: Level) -> bool {
        self.state.lock().cluster_supports(feature)
    }

    fn last_resume(&self, sid: &Sid) -> Option<SessionEpoch> {
        self.state.lock().last_worker_resume(sid)
    }

    fn clients(&self) -> &Clients {
        &self.clients
    }

    fn encoder(&self) -> &EventEncoder {
        &self.encoder
    }

    fn seat_bounds(&self) -> SeatBounds {
        SeatBounds { queue_bytes_max: DEFAULT_SEND_QUEUE_BYTES, slow: IntCounter::new("slow", "slow").unwrap() }
    }

    fn propose(&self, command: Command) {
        self.proposed.lock().push(command);
    }

    fn report_loss(&self, epoch: SessionEpoch) {
        self.propose(Command::Lost(vec![epoch]));
    }

    fn end_session(&self, epoch: SessionEpoch) {
        self.propose(Command::Close(epoch));
    }

    fn close_client(&self, client: Client) {
        client.transport.cut();
    }
}
