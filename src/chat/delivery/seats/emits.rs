//! Finds the seats that a backend's or an application's emit is for, and plays it to them.

use std::{collections::HashSet, sync::Arc};

use moim_raft::command::{Emit, EmitRecipients, EmitTargets, Namespace, Sid};

use super::{FanoutWriter, Seats};
use crate::session::{offsets::EventEncodings, seat::Seat};

impl Seats {
    /// The seats on this node that receive an emit with these targets.
    pub(crate) fn emit_receivers(&self, ns: &Namespace, targets: &EmitTargets) -> Vec<Arc<Seat>> {
        self.without(ns, self.addressed(ns, targets), &targets.except)
    }

    pub(super) fn play_emit(&self, ns: &Namespace, emit: &Emit, fanout: &mut FanoutWriter) {
        let addressed = self.addressed(ns, &emit.targets);
        // An excluded client needs the offset too, or it could not recover once the emit has expired.
        fanout.request_offsets(&addressed);
        let receivers = self.without(ns, addressed, &emit.targets.except);
        if !receivers.is_empty() {
            let event = EventEncodings::of_emit(&emit.json);
            fanout.write_to_seats(receivers, |seat| seat.write_event(&event));
        }
    }

    fn addressed(&self, ns: &Namespace, targets: &EmitTargets) -> Vec<Arc<Seat>> {
        match &targets.to {
            Some(EmitRecipients { rooms, users, sids }) => self.by_rooms_users_or_sids(ns, rooms, users, sids),
            None => self.all().into_iter().filter(|seat| seat.ns == *ns).collect(),
        }
    }

    fn without(&self, ns: &Namespace, mut seats: Vec<Arc<Seat>>, except: &EmitRecipients) -> Vec<Arc<Seat>> {
        let excluded = self.by_rooms_users_or_sids(ns, &except.rooms, &except.users, &except.sids);
        let excluded: HashSet<&Sid> = excluded.iter().map(|seat| &seat.holder.sid).collect();
        seats.retain(|seat| !excluded.contains(&seat.holder.sid));
        seats
    }
}
