//! Batches read marks before they are written to the log.
//!
//! In a large room, every reader marks every message. A node therefore acks `read` immediately, keeps only the newest
//! mark per user and room, and proposes them in batches. If it is killed, the pending marks are lost, and its users see
//! some messages as unread again.

use std::{collections::HashMap, time::Duration};

use moim_raft::{
    Store,
    command::{Command, Namespace, Position, ReadMark, Room, User},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

/// The pause between proposals, while further marks accumulate.
const MARK_BATCH_INTERVAL: Duration = Duration::from_secs(1);
const MARKS_PER_COMMAND_MAX: usize = 1000;

type MarksByRoom = HashMap<Room, Position>;

/// Uncommitted marks. There is at most one per room of each of this node's users.
#[derive(Default)]
pub struct PendingReadMarks {
    pending: Mutex<HashMap<(Namespace, User), MarksByRoom>>,
    wakeup: Notify,
}

impl PendingReadMarks {
    pub fn add(&self, ReadMark { ns, user, room, message }: ReadMark) {
        let mut pending = self.pending.lock();
        let newest = pending.entry((ns, user)).or_default().entry(room).or_default();
        *newest = message.max(*newest);
        self.wakeup.notify_one();
    }

    /// Proposes marks as they arrive. Never returns.
    pub async fn run(&self, store: &Store) {
        loop {
            self.wakeup.notified().await;
            self.flush(store).await;
            sleep(MARK_BATCH_INTERVAL).await;
        }
    }

    /// Waits until all marks are committed, or their proposal has failed.
    pub async fn flush(&self, store: &Store) {
        self.propose(store, self.all()).await;
    }

    fn all(&self) -> Vec<ReadMark> {
        self.pending.lock().iter().flat_map(|((ns, user), rooms)| read_marks_of_user(ns, user, rooms)).collect()
    }

    /// Like [`PendingReadMarks::flush`], but only for one user's marks.
    pub async fn flush_user(&self, store: &Store, ns: &Namespace, user: &User) {
        let key = (ns.clone(), user.clone());
        let marks: Vec<ReadMark> =
            self.pending.lock().get(&key).into_iter().flat_map(|rooms| read_marks_of_user(ns, user, rooms)).collect();
        self.propose(store, marks).await;
    }

    /// Proposes marks. They stay pending until they are committed, so a failed proposal is retried.
    async fn propose(&self, store: &Store, marks: Vec<ReadMark>) {
        for batch in marks.chunks(MARKS_PER_COMMAND_MAX) {
            if store.propose_and_wait(Command::Read(batch.to_vec())).await.is_err() {
                return self.wakeup.notify_one();
            }
            for mark in batch {
                self.remove_committed(mark);
            }
        }
    }

    /// Removes a committed mark, unless it has advanced meanwhile.
    fn remove_committed(&self, ReadMark { ns, user, room, message }: &ReadMark) {
        self.remove_if(ns, user, room, |pending| pending == message);
    }

    /// Discards a user's mark on leaving a room, so that it does not apply to a later membership.
    pub fn discard(&self, ns: &Namespace, user: &User, room: &Room) {
        self.remove_if(ns, user, room, |_| true);
    }

    fn remove_if(&self, ns: &Namespace, user: &User, room: &Room, condition: impl Fn(&Position) -> bool) {
        let mut pending = self.pending.lock();
        let key = (ns.clone(), user.clone());
        let Some(rooms) = pending.get_mut(&key) else { return };
        if !rooms.get(room).is_some_and(condition) {
            return;
        }
        rooms.remove(room);
        if rooms.is_empty() {
            pending.remove(&key);
        }
    }
}

fn read_marks_of_user(ns: &Namespace, user: &User, rooms: &MarksByRoom) -> impl Iterator<Item = ReadMark> {
    rooms.iter().map(|(room, message)| ReadMark {
        ns: ns.clone(),
        user: user.clone(),
        room: room.clone(),
        message: *message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_mark_stays_pending_until_committed() {
        let ns = Namespace::new("/").unwrap();
        let user = User::new("ada").unwrap();
        let room = Room::new("r").unwrap();
        let mark = |at| ReadMark { ns: ns.clone(), user: user.clone(), room: room.clone(), message: Position(at) };
        let marks = PendingReadMarks::default();
        for at in [5, 9, 7] {
            marks.add(mark(at));
        }
        marks.remove_committed(&mark(5));
        assert_eq!(marks.all(), [mark(9)]);
        marks.remove_committed(&mark(9));
        assert!(marks.pending.lock().is_empty());
    }
}
