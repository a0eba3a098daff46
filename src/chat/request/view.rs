//! Requests that read this node's state: the client's rooms, their users and their history.

mod history;
mod rooms;
mod users;

use futures_util::future::BoxFuture;
use moim_raft::command::Room;
use serde_json::value::RawValue;

use super::Worker;
use crate::{
    chat::wire::{
        payload::EventPayload,
        refusal::{NOT_MEMBER, Refused},
    },
    socketio::Ack,
};

impl Worker {
    /// Acks with a view of this node's state, after everything that the client sent before has been played. The ack may
    /// be large, so the state is read only when the client has received most of what was written to it (backpressure).
    pub(super) async fn show(&self, event: &str, ack: Ack, view: BoxFuture<'_, Result<Box<RawValue>, Refused>>) {
        // These waits come before the state is read. Otherwise events that happen during the waits would be missing
        // from the ack, but reach the client before it.
        self.seat.settled().await;
        self.seat.eased().await;
        let quiet = self.seat.quiet().await;
        match view.await {
            Ok(view) => _ = self.seat.page(ack, &view),
            Err(refused) => {
                drop(quiet);
                self.answer(event, ack, Err(refused)).await;
            }
        }
    }

    /// Returns the room if this client receives in it.
    fn room(&self, payload: &EventPayload) -> Result<Room, Refused> {
        let room = payload.room()?;
        if self.receives_in(&room) { Ok(room) } else { Err(NOT_MEMBER) }
    }
}
