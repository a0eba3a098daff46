//! Answers read-only requests from this node's state: the client's rooms, and their users, history and receipts.

mod history;
mod receipts;
mod room_order;
mod rooms;
mod users;

use moim_raft::{access::Action, command::Room, state::State};
use serde_json::value::RawValue;

use super::EventWorker;
use crate::{
    chat::{
        delivery::read_barriers::ReadBarrier,
        read_queue::QuerySize,
        wire::{
            payload::EventPayload,
            refusal::{CONNECTION_CLOSING, ChatRefusal, READS_OVERLOADED},
        },
    },
    session::seat::PausedSeat,
    socketio::AckHandle,
};

type QueryResult = Result<Box<RawValue>, ChatRefusal>;

#[derive(Clone, Copy)]
pub(super) enum QueryKind {
    Rooms,
    Users,
    Blocks,
    History,
    DirectHistory,
    Receipts,
    Reactions,
}

/// A query in progress. Its ack is ordered among the seat's events at the position of its first read.
struct Query<'a> {
    worker: &'a EventWorker,
    payload: &'a EventPayload<'a>,
    barrier: BarrierStage,
}

enum BarrierStage {
    Unplaced,
    Placed(ReadBarrier),
    /// The player has written the seat's events up to the barrier, and defers later ones until this is dropped.
    Reached {
        _paused: PausedSeat,
    },
}

impl EventWorker {
    /// Answers a query once the client's earlier commands have been played. The ack may be large, so the state is read
    /// only after the client has received most of its pending output (backpressure).
    pub(super) async fn ack_query(&self, kind: QueryKind, payload: &EventPayload<'_>, ack: AckHandle) {
        // Wait before reading the state, because the client's later events are deferred from the read onwards.
        let ack_permit = self.seat.prepare_large_ack().await;
        let user_permit = self.budget.begin_query().await;
        let mut query = Query { worker: self, payload, barrier: BarrierStage::Unplaced };
        let result = query.run(kind).await;
        drop(user_permit);

        query.reach_barrier().await;
        match result {
            Ok(body) => _ = self.seat.write_large_ack(ack, &body),
            Err(_) if self.has_client_left() => {}
            Err(refused) => {
                // `send_ack` needs an ack slot, which it cannot get while `ack_permit` is held.
                drop((query, ack_permit));
                self.send_ack(payload.event_name(), ack, Err(refused)).await;
            }
        }
    }
}

impl Query<'_> {
    async fn run(&mut self, kind: QueryKind) -> QueryResult {
        let EventWorker { chat, hook_state, .. } = self.worker;
        // A departed client may have left a long queue, and neither its user nor the node should pay for it.
        self.require_client()?;
        // Anything that waits for other nodes is done without a slot.
        let mut size = QuerySize::Short;
        match kind {
            QueryKind::Rooms => size = self.prepare_rooms().await?,
            QueryKind::History | QueryKind::DirectHistory => self.prepare_history().await,
            QueryKind::Users | QueryKind::Blocks | QueryKind::Receipts | QueryKind::Reactions => {}
        }
        let _slot = chat.reads.admit_query(size, hook_state.client_address).await.map_err(|_| READS_OVERLOADED)?;
        self.require_client()?;

        match kind {
            QueryKind::Rooms => self.rooms().await,
            QueryKind::Users => self.users().await,
            QueryKind::Blocks => self.blocks(),
            QueryKind::History => self.history().await,
            QueryKind::DirectHistory => self.direct_history().await,
            QueryKind::Receipts => self.receipts(),
            QueryKind::Reactions => self.reactions(),
        }
    }

    fn require_client(&self) -> Result<(), ChatRefusal> {
        if self.worker.has_client_left() { Err(CONNECTION_CLOSING) } else { Ok(()) }
    }

    async fn reach_barrier(&mut self) {
        if let BarrierStage::Placed(barrier) = &mut self.barrier {
            self.barrier = match barrier.await {
                Ok(paused) => BarrierStage::Reached { _paused: paused },
                Err(_) => BarrierStage::Unplaced,
            };
        }
    }

    fn read<T>(&mut self, read: impl FnOnce(&State) -> T) -> T {
        let worker = self.worker;
        worker.read_state(|state| {
            if matches!(self.barrier, BarrierStage::Unplaced) {
                self.barrier = BarrierStage::Placed(worker.chat.seats.read_barriers.add(state, &worker.seat));
            }
            read(state)
        })
    }

    /// Reads the room named in the payload, if the client has read access at that position.
    fn read_room<T>(&mut self, read: impl FnOnce(&State, &Room) -> Result<T, ChatRefusal>) -> Result<T, ChatRefusal> {
        let worker = self.worker;
        let room = self.payload.room()?;
        self.read(|state| {
            worker.access_facts_in(state, &room)?.check(Action::Read)?;
            read(state, &room)
        })
    }
}
