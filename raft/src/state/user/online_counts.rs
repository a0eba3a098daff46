//! Counts a room's online members.
//!
//! A small room is counted on each request. A large room gets a [`RunningCount`], which each change of presence or
//! membership adjusts.

use std::{cell::RefCell, collections::HashMap};

use crate::{
    command::{Namespace, Room, User},
    keys::{self, Table},
    state::{
        State,
        running_count::{COUNT_BATCH_ROWS, RunningCount},
    },
};

/// The counts of the large rooms that have been requested.
#[derive(Debug, Default)]
pub struct OnlineCounts(RefCell<HashMap<Namespace, HashMap<String, RunningCount>>>);

impl OnlineCounts {
    pub fn forget(&self, ns: &Namespace, room: &Room) {
        if let Some(rooms) = self.0.borrow_mut().get_mut(ns) {
            rooms.remove(room.as_str());
        }
    }
}

impl State {
    /// Counts a room's online members. Call [`Store::prepare_online_count`](crate::Store::prepare_online_count) first.
    pub(crate) fn count_online_members(&self, ns: &Namespace, room: &Room) -> usize {
        while !self.advance_online_count(ns, room) {}
        let counts = self.online_counts.0.borrow();
        let large_room_count = counts.get(ns).and_then(|rooms| rooms.get(room.as_str()));
        match large_room_count {
            Some(running) => running.count,
            None => self.count_batch_of_members(ns, room, None).count,
        }
    }

    /// Continues the count of a large room, or starts it. Returns true once it is complete, or if the room is small.
    pub(crate) fn advance_online_count(&self, ns: &Namespace, room: &Room) -> bool {
        let is_small = self.room(ns, room).is_none_or(|record| record.members < COUNT_BATCH_ROWS as u64);
        if is_small {
            self.online_counts.forget(ns, room);
            return true;
        }
        let mut counts = self.online_counts.0.borrow_mut();
        let rooms = counts.entry(ns.clone()).or_default();
        let count = rooms.entry(room.as_str().to_owned()).or_insert_with(|| self.count_batch(ns, room, None));
        count.advance(|last| self.count_batch(ns, room, Some(last)));
        count.total().is_some()
    }

    /// Counts the next batch in two ways: members that are online, and online users that are members. Returns the count
    /// that gets further in name order, so the shorter list bounds the work.
    fn count_batch(&self, ns: &Namespace, room: &Room, after: Option<&str>) -> RunningCount {
        let from_members = self.count_batch_of_members(ns, room, after);
        let online_users = keys::namespace_key_prefix(Table::Presence, ns);
        let from_online_users = self.count_matching_users(&online_users, after, |user| self.is_member(ns, user, room));
        std::cmp::max_by_key(from_members, from_online_users, |batch| batch.coverage.clone())
    }

    fn count_batch_of_members(&self, ns: &Namespace, room: &Room, after: Option<&str>) -> RunningCount {
        self.count_matching_users(&keys::room_members_key_prefix(ns, room), after, |user| self.is_online(ns, user))
    }

    fn count_matching_users(
        &self,
        prefix: &[u8],
        after: Option<&str>,
        matches: impl Fn(&User) -> bool,
    ) -> RunningCount {
        let count_row = |name: &str, _value: &[u8]| match User::new(name) {
            Some(user) if matches(&user) => 1,
            _ => 0,
        };
        let (online, cursor) = self.sum_over_row_page(prefix, after, COUNT_BATCH_ROWS, count_row);
        RunningCount::of_batch(online, cursor)
    }

    /// Records that a user has come online (1) or gone offline (-1).
    pub(super) fn count_presence_change(&self, ns: &Namespace, user: &User, change: isize) {
        if let Some(counts) = self.online_counts.0.borrow_mut().get_mut(ns) {
            for room in self.joined_rooms(ns, user).names() {
                if let Some(count) = counts.get_mut(room) {
                    count.adjust(user.as_str(), change);
                }
            }
        }
    }

    /// Records that a membership has begun (1) or ended (-1).
    pub(in crate::state) fn count_membership_change(&self, ns: &Namespace, user: &User, room: &Room, change: isize) {
        let mut counts = self.online_counts.0.borrow_mut();
        if let Some(count) = counts.get_mut(ns).and_then(|rooms| rooms.get_mut(room.as_str()))
            && self.is_online(ns, user)
        {
            count.adjust(user.as_str(), change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Batch, Command, NodeInfo, SessionEpoch, Sid},
        seeded_rng::FaultRng,
    };

    /// Applies random commands of 60 sessions and 40 users, advancing the count by one batch after each.
    #[test]
    fn count_is_exact_whatever_changes_between_its_batches() {
        let ns = Namespace::new("/").expect("a name");
        let room = Room::new("lobby").expect("a name");
        let mut rng = FaultRng::new(1);
        let mut state = State::default();
        let mut incomplete = 0;
        for sequence in 1..5000 {
            let n = rng.below(60) as u8;
            let sid = Sid::from_random([n; 16]);
            let by = SessionEpoch { sid: sid.clone(), generation: 1 };
            let user = User::new(format!("user{}", n % 40)).expect("a name");
            let command = match rng.below(500) {
                _ if sequence == 1 => Command::Started(NodeInfo::default()),
                0 => Command::DeleteRoom { ns: ns.clone(), room: room.clone() },
                1..10 => Command::DeleteUser { user },
                10..70 => Command::Leave { by, room: room.clone() },
                70..160 => Command::Close(by),
                160..300 => Command::Open { sid, ns: ns.clone(), user, guest: false, pid: [n; 32] },
                _ => Command::Join { by, room: room.clone() },
            };
            state.apply(&Batch { node: 1, incarnation: 1, sequence, stamp: 1000, commands: vec![command] });
            // Discard the count now and then, or it would stay complete for most of the test.
            if rng.below(40) == 0 {
                state.online_counts.forget(&ns, &room);
            }
            let expected =
                state.members(&ns, &room, None, 100).iter().filter(|user| state.is_online(&ns, user)).count();
            if state.advance_online_count(&ns, &room) {
                assert_eq!(state.count_online_members(&ns, &room), expected, "command {sequence}");
            } else {
                incomplete += 1;
            }
        }
        assert!((100..2500).contains(&incomplete), "both cases must be common, but {incomplete} were incomplete");
    }
}
