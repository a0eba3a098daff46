//! Requests that read this node's state: the client's rooms, their users and their history.

mod history;
mod rooms;
mod users;

use moim_raft::command::Room;
use serde_json::value::RawValue;

use super::{
    kind::Kind,
    payload::EventPayload,
    refused::{NOT_MEMBER, Refused},
    request::Worker,
};
use crate::socketio::Ack;

impl Worker {
    /// Answers from this node's state, after everything that the client sent before has been played. The answer may be
    /// large, so the state is read only when the client has taken most of what was written to it.
    pub(super) async fn show(&self, kind: Kind, payload: &EventPayload<'_>, ack: Ack) {
        // These waits come before the state is read. Otherwise events that happen during the waits would be missing
        // from the answer, but reach the client before it.
        self.seat.settled().await;
        self.seat.eased().await;
        let quiet = self.seat.quiet().await;
        // Boxed, because otherwise every task would reserve memory for this future.
        match Box::pin(self.view(kind, payload)).await {
            Ok(view) => _ = self.seat.page(ack, &view),
            Err(refused) => {
                drop(quiet);
                self.answer(payload.event(), ack, Err(refused)).await;
            }
        }
    }

    async fn view(&self, kind: Kind, payload: &EventPayload<'_>) -> Result<Box<RawValue>, Refused> {
        match kind {
            Kind::Rooms if payload.asks_for("details") => self.room_details(payload).await,
            Kind::Rooms => Ok(self.rooms()),
            Kind::Users => self.users(payload),
            Kind::Blocks => Ok(self.blocks()),
            Kind::DirectHistory => self.direct_history(payload).await,
            _ => self.history(payload).await,
        }
    }

    /// Returns the room if this client receives in it.
    fn room(&self, payload: &EventPayload) -> Result<Room, Refused> {
        let room = payload.room()?;
        if self.receives_in(&room) { Ok(room) } else { Err(NOT_MEMBER) }
    }
}
