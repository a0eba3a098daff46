//! Counts a namespace's rooms, users and sessions at a cost that does not grow with their number.
//!
//! Whatever fits in one batch is counted on each request. Anything larger gets a [`RunningCount`].

use std::{
    cell::RefCell,
    collections::{BTreeSet, HashMap, hash_map::Entry},
};

use super::{
    State,
    running_count::{COUNT_BATCH_ROWS, RunningCount},
};
use crate::{
    command::{Namespace, User},
    disk::kv::KeyBytes,
    keys::{self, Table},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Counted {
    Rooms,
    /// Users that have a session.
    Users,
    Sessions,
}

/// The large counts that have been requested.
#[derive(Debug, Default)]
pub(super) struct NamespaceCounts(RefCell<HashMap<(Namespace, Counted), RunningCount>>);

impl NamespaceCounts {
    /// Forgets a count that falls to zero, because its namespace may be gone.
    fn adjust(&mut self, ns: Namespace, counted: Counted, name: &str, change: isize) {
        if let Entry::Occupied(mut entry) = self.0.get_mut().entry((ns, counted)) {
            entry.get_mut().adjust(name, change);
            if entry.get().count == 0 {
                entry.remove();
            }
        }
    }
}

impl State {
    /// Reads at most one batch, and returns the count once it is complete.
    pub(crate) fn advance_namespace_count(&self, ns: &Namespace, counted: Counted) -> Option<usize> {
        let mut counts = self.namespace_counts.0.borrow_mut();
        match counts.entry((ns.clone(), counted)) {
            Entry::Occupied(mut entry) => {
                entry.get_mut().advance(|last| self.count_namespace_batch(ns, counted, Some(last)));
                entry.get().total()
            }
            Entry::Vacant(entry) => {
                let first_batch = self.count_namespace_batch(ns, counted, None);
                let total = first_batch.total();
                if total.is_none() {
                    entry.insert(first_batch);
                }
                total
            }
        }
    }

    fn count_namespace_batch(&self, ns: &Namespace, counted: Counted, after: Option<&str>) -> RunningCount {
        let (count, cursor) = match counted {
            Counted::Rooms => self.count_rooms(ns, after, COUNT_BATCH_ROWS),
            Counted::Users => self.count_users(ns, after, COUNT_BATCH_ROWS, |_sessions| {}),
            Counted::Sessions => {
                let mut sessions = 0;
                let (_users, cursor) = self.count_users(ns, after, COUNT_BATCH_ROWS, |of_user| sessions += of_user);
                (sessions, cursor)
            }
        };
        RunningCount::of_batch(count, cursor)
    }

    /// Records that a session has begun (1) or ended (-1).
    pub(super) fn count_session_change(&mut self, ns: &Namespace, user: &User, change: isize) {
        self.namespace_counts.adjust(ns.clone(), Counted::Sessions, user.as_str(), change);
    }

    /// Counts the rooms and users that appeared or disappeared. `changed` lists a key once per creation and once per
    /// deletion.
    pub(super) fn update_namespace_counts(&mut self, changed: &[KeyBytes]) {
        if self.namespace_counts.0.get_mut().is_empty() {
            return;
        }
        // Creations and deletions alternate, so an odd number of them has flipped the row's existence.
        let mut flipped = BTreeSet::new();
        for key in changed.iter().map(KeyBytes::as_slice) {
            if !flipped.remove(key) {
                flipped.insert(key);
            }
        }
        for key in flipped {
            let counted = match key.first() {
                Some(&table) if table == Table::Rooms as u8 => Counted::Rooms,
                Some(&table) if table == Table::UserSessions as u8 => Counted::Users,
                _ => continue,
            };
            if let Some((ns, name)) = keys::namespace_and_name_in_key(key) {
                let change = if self.kv.has(key) { 1 } else { -1 };
                self.namespace_counts.adjust(ns, counted, name, change);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Batch, Command, NodeInfo, Room, SessionEpoch, Sid},
        seeded_rng::FaultRng,
    };

    const ALL: [Counted; 3] = [Counted::Rooms, Counted::Users, Counted::Sessions];

    fn namespace(n: u8) -> Namespace {
        Namespace::new(if n.is_multiple_of(4) { "/other" } else { "/" }).expect("a name")
    }

    fn open(n: u8, user: &str) -> Command {
        let user = User::new(user).expect("a name");
        Command::Open { sid: Sid::from_random([n; 16]), ns: namespace(n), user, guest: false, pid: [n; 32] }
    }

    fn epoch(n: u8) -> SessionEpoch {
        SessionEpoch { sid: Sid::from_random([n; 16]), generation: 1 }
    }

    fn room(n: u8) -> Room {
        Room::new(format!("room{n}")).expect("a name")
    }

    fn apply(state: &mut State, sequence: u64, commands: Vec<Command>) {
        state.apply(&Batch { node: 1, incarnation: 1, sequence, stamp: 1000, commands });
    }

    fn started_state() -> State {
        let mut state = State::default();
        apply(&mut state, 1, vec![Command::Started(NodeInfo::default())]);
        state
    }

    /// Applies random batches in two namespaces, advancing the counts by one batch after each.
    #[test]
    fn counts_are_exact_whatever_changes_between_their_batches() {
        let mut rng = FaultRng::new(1);
        let mut state = started_state();
        let mut incomplete = 0;
        for sequence in 2..2000 {
            let mut random_command = || {
                let n = rng.below(60) as u8;
                let user = format!("user{}", n % 24);
                let room = room(rng.below(12) as u8);
                match rng.below(100) {
                    0..2 => Command::DeleteUser { user: User::new(user).expect("a name") },
                    2..20 => Command::DeleteRoom { ns: namespace(n), room },
                    20..45 => Command::Close(epoch(n)),
                    45..70 => open(n, &user),
                    _ => Command::Join { by: epoch(n), room },
                }
            };
            apply(&mut state, sequence, (0..4).map(|_| random_command()).collect());
            // Discard the counts now and then, or they would stay complete for most of the test.
            if rng.below(20) == 0 {
                state.namespace_counts = NamespaceCounts::default();
            }
            for ns in [namespace(0), namespace(1)] {
                let mut sessions = 0;
                let (users, _) = state.count_users(&ns, None, usize::MAX, |of_user| sessions += of_user);
                let (rooms, _) = state.count_rooms(&ns, None, usize::MAX);
                for (counted, expected) in ALL.into_iter().zip([rooms, users, sessions]) {
                    match state.advance_namespace_count(&ns, counted) {
                        Some(count) => assert_eq!(count, expected, "{counted:?} in {ns} after batch {sequence}"),
                        None => incomplete += 1,
                    }
                }
            }
        }
        assert!((200..6000).contains(&incomplete), "both cases must be common, but {incomplete} were incomplete");
    }

    #[test]
    fn counting_a_large_namespace_again_reads_no_rows() {
        let ns = namespace(1);
        let arrive = |n| vec![open(n, &format!("user{n}")), Command::Join { by: epoch(n), room: room(n) }];
        let mut state = started_state();
        apply(&mut state, 2, (0..60).flat_map(arrive).collect());
        for counted in ALL {
            while state.advance_namespace_count(&ns, counted).is_none() {}
        }
        apply(&mut state, 3, arrive(61));

        let before = state.kv.cost();
        assert_eq!(ALL.map(|counted| state.advance_namespace_count(&ns, counted)), [Some(46); 3]);
        assert_eq!((state.kv.cost() - before).read, 0);
    }
}
