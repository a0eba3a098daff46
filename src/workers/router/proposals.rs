//! Proposes a worker's operations to the log. The worker retries them until confirmed, so no outcome is awaited.

use moim_raft::{
    command::{
        Broadcast, Command, Namespace, SessionEpoch, Sid, SocketChange, WorkerCommand, WorkerId, WorkerOperation,
        WorkerSession,
    },
    level,
    propose::TEXT_BYTES_MAX,
};

use super::Router;
use crate::workers::{
    frame::Payload,
    message::{Operation, Selection},
};

impl Router {
    pub(super) fn propose(
        &mut self,
        worker: WorkerId,
        sequence: u64,
        confirmed: u64,
        operation: Operation,
        payload: Payload,
    ) {
        let valid = self.parse_operation(operation, payload).filter(|parsed| parsed.bytes() <= TEXT_BYTES_MAX);
        let Some(operation) = valid else {
            return self.close_link(worker, "it has proposed an invalid operation");
        };
        self.with_link(worker, |link| link.proposed = sequence);
        let command = WorkerCommand { worker, sequence, confirmed, operation };
        self.node.propose(Command::Worker(Box::new(command)));
    }

    fn parse_operation(&self, operation: Operation, Payload { json, attachments }: Payload) -> Option<WorkerOperation> {
        let change_socket = |sid: String, generation: Option<_>, change| {
            let sid = Sid::parse(&sid)?;
            Some(match generation {
                Some(generation) if self.node.cluster_supports(level::WORKER_FENCING) => {
                    WorkerOperation::FencedChange { epoch: SessionEpoch { sid, generation }, change }
                }
                _ => WorkerOperation::ChangeSocket { sid, change },
            })
        };
        match operation {
            Operation::Open => {
                let session: WorkerSession = serde_json::from_str(&json).ok()?;
                let sid = Sid::parse(session.sid.as_str())?;
                let ns = Namespace::new(session.ns.as_str())?;
                Some(WorkerOperation::Open(WorkerSession { sid, ns, ..session }))
            }
            Operation::Rooms { sid, generation, rooms, join } => {
                let change = if join { SocketChange::Join(rooms) } else { SocketChange::Leave(rooms) };
                change_socket(sid, generation, change)
            }
            Operation::Data { sid, generation } => change_socket(sid, generation, SocketChange::Data(json)),
            Operation::Broadcast { to: Selection { ns, rooms, except, .. } } => {
                // No worker's client is in an invalid or foreign namespace, but the sequence must not have a gap.
                let Some(ns) = Namespace::new(&ns).filter(|ns| self.namespaces.contains(ns.as_str())) else {
                    return Some(WorkerOperation::Noop);
                };
                let broadcast = Broadcast { rooms, except, json, attachments };
                Some(WorkerOperation::Broadcast { ns, broadcast, keep_ms: self.broadcast_retention.as_millis() as u64 })
            }
        }
    }
}
