//! Applies each worker's operations exactly once and in order, whichever nodes propose them. Added in level 13.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::Session;
use crate::{
    command::{
        Effect, Refusal, Reply, SessionEpoch, Sid, Stamp, User, WorkerCommand, WorkerId, WorkerOperation, WorkerSession,
    },
    keys::{self, Table},
    level,
    state::{Proposer, State, decode_state_value_or_panic},
};

/// How long a silent worker's record is kept. No retry stays in flight that long.
const WORKER_RECORD_TTL_MS: Stamp = 24 * 3_600_000;
/// Number of records checked for expiry when one is created. Worker ids are random, so those after it are a fair
/// sample.
const WORKER_EXPIRY_SAMPLE: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkerRecord {
    pub worker: WorkerId,
    pub sequence: u64,
    pub at: Stamp,
}

/// True for the session of a worker's socket. Its user is named after its sid, which no client can choose.
pub(in crate::state) fn is_worker_session(sid: &Sid, user: &User) -> bool {
    user.as_str() == sid.as_str()
}

impl State {
    pub fn worker_sequence(&self, worker: WorkerId) -> Option<u64> {
        self.get_row(&keys::worker_row_key(worker)).map(|record: WorkerRecord| record.sequence)
    }

    /// The epoch that began when a worker's client last resumed. Lower generations belong to replaced connections.
    pub fn last_worker_resume(&self, sid: &Sid) -> Option<SessionEpoch> {
        Some(SessionEpoch { sid: sid.clone(), generation: self.get_row(&keys::worker_resume_key(sid))? })
    }

    pub fn is_worker_epoch_replaced(&self, epoch: &SessionEpoch) -> bool {
        self.last_worker_resume(&epoch.sid).is_some_and(|last| last.generation > epoch.generation)
    }

    pub(super) fn record_worker_resume(&mut self, session: &Session) {
        if is_worker_session(&session.sid, &session.user) && self.cluster_supports(level::WORKER_FENCING) {
            self.put_row(keys::worker_resume_key(&session.sid), &session.generation);
        }
    }

    /// Applies the worker's next operation; ignores duplicates and those after a gap. A refused one counts as applied.
    pub(in crate::state) fn apply_worker_command(
        &mut self,
        &WorkerCommand { worker, sequence, confirmed, ref operation }: &WorkerCommand,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        let last = self.worker_sequence(worker);
        // `confirmed` is what the worker knows to be applied. It stands in for a record that has expired.
        let applied = last.unwrap_or(0).max(confirmed);
        let is_next = applied.checked_add(1) == Some(sequence);
        if !is_next {
            return Ok(Reply::Done);
        }
        if last.is_none() {
            self.expire_worker_records(worker);
        }
        self.put_row(keys::worker_row_key(worker), &WorkerRecord { worker, sequence, at: self.clock });
        let result = self.apply_worker_operation(operation, effects);
        effects.push(Effect::WorkerSequence { worker, sequence });
        result
    }

    fn apply_worker_operation(
        &mut self,
        operation: &WorkerOperation,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Refusal> {
        match operation {
            &WorkerOperation::Open(WorkerSession { ref sid, ref ns, ref pid, node, incarnation }) => {
                // Only the worker knows who the client is, so each session is a guest named after its sid. The router
                // proposes only valid sids, which are all valid names, so this refusal merely stands in for a panic.
                let user = User::new(sid.as_str()).ok_or(Refusal::Moved)?;
                if !self.is_live(node, incarnation) {
                    return Err(Refusal::Moved);
                }
                let guest = true;
                self.open_session(Proposer { node, incarnation }, sid, ns, &user, guest, pid, effects)
            }
            WorkerOperation::FencedChange { epoch, .. } if self.is_worker_epoch_replaced(epoch) => Err(Refusal::Moved),
            WorkerOperation::ChangeSocket { sid, change }
            | WorkerOperation::FencedChange { epoch: SessionEpoch { sid, .. }, change } => {
                let session = self.session(sid).ok_or(Refusal::UnknownSession)?;
                self.apply_socket_change(&session.epoch(), change, effects)
            }
            WorkerOperation::Broadcast { ns, broadcast, keep_ms } => {
                self.store_broadcast(ns, broadcast, *keep_ms, effects)
            }
            WorkerOperation::Noop => Ok(Reply::Done),
        }
    }

    fn expire_worker_records(&mut self, after: WorkerId) {
        let rows = self.kv.scan_from(&[Table::Workers as u8], Bound::Excluded(&keys::worker_row_key(after)));
        let sample: Vec<WorkerRecord> =
            rows.take(WORKER_EXPIRY_SAMPLE).map(|(_, value)| decode_state_value_or_panic(&value)).collect();
        for record in sample {
            if self.clock.saturating_sub(record.at) > WORKER_RECORD_TTL_MS {
                self.kv.delete(&keys::worker_row_key(record.worker));
            }
        }
    }
}
