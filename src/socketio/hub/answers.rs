//! Broadcasts and questions that arrive from the adapters of other nodes.

use std::time::Duration;

use bytes::Bytes;
use socketioxide::socket::Sid;
use socketioxide_core::adapter::{BroadcastFlags, Room};

use super::Hub;
use crate::socketio::{
    PeerAdapter,
    wire::{self, PeerAnswer, PeerEvent, PeerQuestion, Selection},
};

impl Hub {
    /// Carries out a broadcast of another node's adapter.
    pub fn broadcast(&self, ns: &str, to: Selection, volatile: bool, event: PeerEvent) {
        let Some(adapter) = self.adapter(ns) else { return };
        let mut opts = to.options();
        if volatile {
            opts.add_flag(BroadcastFlags::Volatile);
        }
        if let Err(error) = adapter.broadcast_here(event.packet(ns.to_owned()), opts) {
            tracing::debug!(ns, %error, "a broadcast did not reach all sockets");
        }
    }

    /// Answers a question of another node's adapter.
    pub async fn answer(&self, question: &[u8]) -> Bytes {
        let answer = match wire::decode(question) {
            Some(PeerQuestion::Acks { id }) => self.0.gathers.answer(id).await,
            Some(PeerQuestion::ServerSide { event, data }) => match self.0.server_side.get() {
                Some(handlers) => {
                    let _job = self.work().begin();
                    handlers.answer(&event, data).await
                }
                None => PeerAnswer::Unknown,
            },
            Some(PeerQuestion::EndedBefore(holder)) => {
                self.lifetimes().ended_before(&holder).await;
                PeerAnswer::Done
            }
            Some(question) => self.act(question),
            None => PeerAnswer::Unknown,
        };
        // An answer that is too large for a frame is sent empty, which counts as no answer.
        wire::encode(&answer).unwrap_or_default()
    }

    fn act(&self, question: PeerQuestion) -> PeerAnswer {
        let texts = |sids: Vec<Sid>| sids.iter().map(Sid::to_string).collect();
        let rooms = |names: Vec<String>| names.into_iter().map(Room::Owned).collect::<Vec<Room>>();
        match question {
            PeerQuestion::Join { ns, to, rooms: names } => self.on(&ns, PeerAnswer::Done, |adapter| {
                adapter.move_here(to.options(), rooms(names), true);
                PeerAnswer::Done
            }),
            PeerQuestion::Leave { ns, to, rooms: names } => self.on(&ns, PeerAnswer::Done, |adapter| {
                adapter.move_here(to.options(), rooms(names), false);
                PeerAnswer::Done
            }),
            PeerQuestion::Disconnect { ns, to } => self.on(&ns, PeerAnswer::Done, |adapter| {
                if let Err(errors) = adapter.disconnect_here(to.options()) {
                    tracing::debug!(ns, ?errors, "sockets that were to be disconnected had gone");
                }
                PeerAnswer::Done
            }),
            PeerQuestion::Rooms { ns, to } => self.on(&ns, PeerAnswer::Rooms(Vec::new()), |adapter| {
                let rooms = adapter.local.rooms(adapter.here(to.options()));
                PeerAnswer::Rooms(rooms.into_iter().map(Room::into_owned).collect())
            }),
            PeerQuestion::Sockets { ns, to } => self.on(&ns, PeerAnswer::Sockets(Vec::new()), |adapter| {
                PeerAnswer::Sockets(texts(adapter.sockets_here(to.options())))
            }),
            PeerQuestion::Gather { ns, to, event, timeout_ms } => self.on(&ns, PeerAnswer::Done, |adapter| {
                adapter.gather(event.packet(ns.clone()), to.options(), Duration::from_millis(timeout_ms))
            }),
            PeerQuestion::Serves { ns } => PeerAnswer::Serves(self.serves(&ns)),
            PeerQuestion::Describe { ns, sids } => {
                self.on(&ns, PeerAnswer::Done, |adapter| PeerAnswer::Described(adapter.describe(&sids)))
            }
            PeerQuestion::Acks { .. } | PeerQuestion::EndedBefore(_) | PeerQuestion::ServerSide { .. } => {
                PeerAnswer::Unknown
            }
        }
    }

    /// Calls `act` for a namespace. A node without clients in a dynamic namespace does not have it, and answers
    /// `without`.
    fn on(&self, ns: &str, without: PeerAnswer, act: impl FnOnce(&PeerAdapter) -> PeerAnswer) -> PeerAnswer {
        self.adapter(ns).map_or(without, |adapter| act(&adapter))
    }
}
