//! Requests that read this node's state: the client's rooms, their users and their history.

mod history;
mod rooms;
mod users;

use futures_util::future::BoxFuture;
use moim_raft::command::Room;
use serde_json::value::RawValue;

use super::EventWorker;
use crate::{
    chat::wire::{
        payload::EventPayload,
        refusal::{ChatRefusal, NOT_MEMBER_REFUSAL},
    },
    socketio::AckHandle,
};

impl EventWorker {
    /// Acks with a view of this node's state, after everything that the client sent before has been played. The ack may
    /// be large, so the state is read only when the client has received most of what was written to it (backpressure).
    pub(super) async fn ack_with_query_result(
        &self,
        event: &str,
        ack: AckHandle,
        view: BoxFuture<'_, Result<Box<RawValue>, ChatRefusal>>,
    ) {
        // These waits come before the state is read. Otherwise events that happen during the waits would be missing
        // from the ack, but reach the client before it.
        self.seat.wait_for_replay_end().await;
        self.seat.wait_for_capacity().await;
        let permit = self.seat.wait_until_commands_acked().await;
        match view.await {
            Ok(view) => _ = self.seat.write_large_ack(ack, &view),
            Err(refused) => {
                drop(permit);
                self.send_ack(event, ack, Err(refused)).await;
            }
        }
    }

    /// Returns the room if this client receives in it.
    fn require_joined_room(&self, payload: &EventPayload) -> Result<Room, ChatRefusal> {
        let room = payload.room()?;
        if self.receives_in(&room) { Ok(room) } else { Err(NOT_MEMBER_REFUSAL) }
    }
}
