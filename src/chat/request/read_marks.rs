//! Read marks that are not in the log yet.
//!
//! All readers of a large room mark each of its messages. So a node acks `read` at once, keeps only the newest mark of
//! each user and room, and proposes them in batches. A node that is killed loses these marks, and its users see some
//! messages as unread again.

use std::{collections::HashMap, time::Duration};

use moim_raft::{
    Store,
    command::{Command, Mark, Namespace, Position, Room, User},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};

/// Delay after a proposal, in which further marks are batched.
const GATHER: Duration = Duration::from_secs(1);
/// Maximum number of marks in one command.
const SLICE: usize = 1000;

type ByRoom = HashMap<Room, Position>;

/// Marks that wait for the log. Their number is bounded by the rooms of this node's users.
#[derive(Default)]
pub struct Marks {
    waiting: Mutex<HashMap<(Namespace, User), ByRoom>>,
    news: Notify,
}

impl Marks {
    pub fn add(&self, Mark { ns, user, room, message }: Mark) {
        let mut waiting = self.waiting.lock();
        let newest = waiting.entry((ns, user)).or_default().entry(room).or_default();
        *newest = message.max(*newest);
        self.news.notify_one();
    }

    /// Proposes the marks as they come. Never ends.
    pub async fn run(&self, store: &Store) {
        loop {
            self.news.notified().await;
            self.flush(store).await;
            sleep(GATHER).await;
        }
    }

    /// Waits until all marks are committed, or their proposal has failed.
    pub async fn flush(&self, store: &Store) {
        let all: Vec<Mark> = self.waiting.lock().iter().flat_map(listed).collect();
        self.propose(store, all).await;
    }

    /// The same as [`Marks::flush`] for the marks of one user.
    pub async fn flush_of(&self, store: &Store, ns: &Namespace, user: &User) {
        let whose = (ns.clone(), user.clone());
        let own: Vec<Mark> = self.waiting.lock().get_key_value(&whose).into_iter().flat_map(listed).collect();
        self.propose(store, own).await;
    }

    /// Proposes marks. They stay pending until they are committed, so a failed proposal is retried.
    async fn propose(&self, store: &Store, marks: Vec<Mark>) {
        for slice in marks.chunks(SLICE) {
            if store.call(Command::Read(slice.to_vec())).await.is_err() {
                return self.news.notify_one();
            }
            slice.iter().for_each(|mark| self.forget(mark));
        }
    }

    /// Removes a committed mark, unless it has advanced meanwhile.
    fn forget(&self, Mark { ns, user, room, message }: &Mark) {
        let (mut waiting, whose) = (self.waiting.lock(), (ns.clone(), user.clone()));
        let Some(rooms) = waiting.get_mut(&whose).filter(|rooms| rooms.get(room) == Some(message)) else { return };
        rooms.remove(room);
        if rooms.is_empty() {
            waiting.remove(&whose);
        }
    }
}

fn listed(((ns, user), rooms): (&(Namespace, User), &ByRoom)) -> impl Iterator<Item = Mark> {
    rooms.iter().map(|(room, message)| Mark {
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
    fn the_newest_mark_waits_until_the_log_has_it() {
        let (ns, user, room) = (Namespace::new("/").unwrap(), User::new("ada").unwrap(), Room::new("r").unwrap());
        let mark = |at| Mark { ns: ns.clone(), user: user.clone(), room: room.clone(), message: Position(at) };
        let marks = Marks::default();
        let waiting = || marks.waiting.lock().iter().flat_map(listed).collect::<Vec<_>>();
        [5, 9, 7].into_iter().for_each(|at| marks.add(mark(at)));
        marks.forget(&mark(5));
        assert_eq!(waiting(), [mark(9)]);
        marks.forget(&mark(9));
        assert!(marks.waiting.lock().is_empty());
    }
}
