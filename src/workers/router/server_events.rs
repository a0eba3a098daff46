//! Relays `serverSideEmit` events and their acks between workers.

use moim_raft::command::WorkerId;

use super::Router;
use crate::workers::{
    frame::{Payload, encode_frame},
    link::Link,
    message::{CallNumber, Feature, NodeMessage, RequestId},
};

/// How many owed acks are remembered per worker. A bound is needed because a listener need not ack.
const OWED_SERVER_ACKS_MAX: usize = 4096;
/// The ack that tells a sender not to count a receiver.
const EMPTY_ACK: &str = "[]";

impl Router {
    pub(super) fn relay_server_event(
        &mut self,
        sender: WorkerId,
        ns: &str,
        id: Option<RequestId>,
        calls: CallNumber,
        serial: Option<u64>,
        payload: &Payload,
    ) {
        let frame = encode_frame(&NodeMessage::ServerEvent { ns, worker: sender, id, calls, serial }, payload);
        let mut receivers = 0;
        for link in self.tables.links.values_mut().filter(|link| link.hello.worker != sender && !link.hello.emit_only) {
            link.send_frame(&frame);
            if let Some(id) = id {
                link.owed_acks.push_back((sender, id));
            }
            if link.owed_acks.len() > OWED_SERVER_ACKS_MAX {
                link.owed_acks.pop_front();
            }
            receivers += 1;
        }
        if let Some(id) = id {
            self.with_link(sender, |link| link.respond(id, &receivers));
        }
    }

    pub(super) fn relay_server_ack(&mut self, receiver: WorkerId, sender: WorkerId, id: RequestId, payload: &Payload) {
        self.with_link(receiver, |link| {
            if let Some(index) = link.owed_acks.iter().position(|owed| *owed == (sender, id)) {
                link.owed_acks.remove(index);
            }
        });
        self.send_server_ack(sender, id, payload);
    }

    /// Tells the senders not to count a worker that has left, as Socket.IO's cluster adapter does.
    pub(super) fn cancel_server_acks(&mut self, closed: &Link) {
        for &(sender, id) in &closed.owed_acks {
            self.send_server_ack(sender, id, &EMPTY_ACK.to_owned().into());
        }
    }

    fn send_server_ack(&mut self, sender: WorkerId, id: RequestId, payload: &Payload) {
        self.with_link(sender, |link| {
            // An earlier release of the worker package would pass an empty ack to its application as a response.
            if payload.json != EMPTY_ACK || link.hello.has(Feature::EmptyAcks) {
                link.send_frame(&encode_frame(&NodeMessage::Ack { id }, payload));
            }
        });
    }
}
