//! Sends events that may be lost, such as `typing`. They bypass the log, and go straight to this node's sockets and
//! over the peer links to the other nodes.

use moim_raft::command::{Namespace, Room, Sid, User};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    chat::{
        Chat,
        wire::{
            refusal::{ChatRefusal, RELAYED_TOO_LARGE},
            server_events,
        },
    },
    peer::{PeerNotice, VolatileRoomEvent},
    socketio::{EncodedEvent, TargetNodes},
};

const TYPING_EVENT: &str = "typing";

impl Chat {
    /// # Errors
    /// The same as for [`Chat::send_volatile`].
    pub fn send_typing(&self, ns: &Namespace, room: &Room, user: &User, from: &Sid) -> Result<(), ChatRefusal> {
        self.send_volatile(ns, room, from, TYPING_EVENT, &server_events::typing_body(room, user))
    }

    /// Sends an event to the room's sockets on all nodes, except the socket that it came from.
    ///
    /// # Errors
    /// If the event is too large for the peer links. It is then not delivered at all, not even on this node.
    pub fn send_volatile(
        &self,
        ns: &Namespace,
        room: &Room,
        from: &Sid,
        name: &str,
        body: &RawValue,
    ) -> Result<(), ChatRefusal> {
        let event = VolatileRoomEvent {
            ns: ns.clone(),
            room: room.clone(),
            name: name.to_owned(),
            body: body.get().to_owned(),
        };
        self.hub.tell(TargetNodes::Everywhere, &PeerNotice::Volatile(event)).map_err(|_| RELAYED_TOO_LARGE)?;
        self.seats.send_volatile(ns, room, Some(from), &EncodedEvent::new(name, &[body]));
        Ok(())
    }

    /// Sends an event from another node to the room's sockets on this node.
    pub fn receive_volatile(&self, event: VolatileRoomEvent) {
        if let Some(user) = typing_user(&event) {
            let is_admitted = self.seats.admit_typing(&event.ns, &event.room, &user);
            if !is_admitted {
                return;
            }
        }
        if let Ok(encoded) = EncodedEvent::from_json(&event.name, event.body) {
            self.seats.send_volatile(&event.ns, &event.room, None, &encoded);
        }
    }
}

fn typing_user(event: &VolatileRoomEvent) -> Option<User> {
    #[derive(Deserialize)]
    struct TypingBody {
        user: User,
    }
    if event.name != TYPING_EVENT {
        return None;
    }
    serde_json::from_str(&event.body).ok().map(|TypingBody { user }| user)
}
