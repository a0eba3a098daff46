//! Sorts and paginates a client's room list. `sortRooms` in `moim-store.mjs` uses the same order.
//!
//! The list merges two sorted lists. Rooms with messages are sorted by the time of their last message, because an
//! imported message has a new position but an old time. Empty rooms are sorted by the position of the join, whose time
//! is not always stored.

use std::{fmt, str::FromStr};

use moim_raft::command::{Position, Stamp};

/// A room's sort key. The derived order is meaningful only within one variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    Message { at: Stamp, position: Position },
    Join { position: Position, at: Option<Stamp> },
}

impl Activity {
    fn position(self) -> Position {
        let (Self::Message { position, .. } | Self::Join { position, .. }) = self;
        position
    }

    fn time(self) -> Option<Stamp> {
        match self {
            Self::Message { at, .. } => Some(at),
            Self::Join { at, .. } => at,
        }
    }
}

/// Exclusive upper bounds on the rooms that have not been listed yet: one for all rooms, and one for each sorted list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomCursor {
    /// Bounds the position of every room, so that a listed room is not listed again after it receives a message. If
    /// this bound suffices, the cursor is written as a plain position, which older nodes can parse too.
    position: Position,
    message_bound: (Stamp, Position),
    join_bound: Position,
}

impl RoomCursor {
    pub const START: Self = Self::before(Position(u64::MAX));

    const fn before(position: Position) -> Self {
        Self { position, message_bound: (Stamp::MAX, position), join_bound: position }
    }

    fn is_plain_position(self) -> bool {
        self == Self::before(self.position)
    }

    fn includes(self, activity: Activity) -> bool {
        let is_below_list_bound = match activity {
            Activity::Message { at, position } => (at, position) < self.message_bound,
            Activity::Join { position, .. } => position < self.join_bound,
        };
        activity.position() < self.position && is_below_list_bound
    }

    /// The cursor after a page. `None` if no rooms remain.
    fn advance<T>(self, page: &[(Activity, T)], remaining: &[(Activity, T)]) -> Option<Self> {
        let highest_remaining = remaining.iter().map(|(activity, _)| activity.position()).max()?;
        let lowest_listed = page.iter().map(|(activity, _)| activity.position()).min()?;
        if self.is_plain_position() && highest_remaining < lowest_listed {
            return Some(Self::before(lowest_listed));
        }

        // No single position separates the listed rooms from the rest, so bound each list by its last room in the page.
        let mut next = Self { position: Position(highest_remaining.0 + 1), ..self };
        // The page is sorted newest first, so the last assignment to each bound is the one that remains.
        for (activity, _) in page {
            match *activity {
                Activity::Message { at, position } => next.message_bound = (at, position),
                Activity::Join { position, .. } => next.join_bound = position,
            }
        }
        Some(next)
    }
}

impl fmt::Display for RoomCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { position, message_bound: (at, Position(message)), join_bound: Position(join) } = self;
        if self.is_plain_position() { position.fmt(f) } else { write!(f, "{position}.{at:x}.{message:x}.{join:x}") }
    }
}

impl FromStr for RoomCursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let number = |hex| u64::from_str_radix(hex, 16).map_err(|_| ());
        match text.splitn(4, '.').collect::<Vec<_>>()[..] {
            [position] => position.parse().map(Self::before),
            [position, at, message, join] => Ok(Self {
                position: position.parse()?,
                message_bound: (number(at)?, Position(number(message)?)),
                join_bound: Position(number(join)?),
            }),
            _ => Err(()),
        }
    }
}

/// Returns up to `limit` rooms after `cursor`, newest first, and the cursor of the next page.
pub fn page_of_rooms<T>(
    mut rooms: Vec<(Activity, T)>,
    cursor: RoomCursor,
    limit: usize,
) -> (Vec<T>, Option<RoomCursor>) {
    rooms.retain(|(activity, _)| cursor.includes(*activity));
    let mut page = newest_first(rooms);
    let remaining = page.split_off(limit.min(page.len()));
    let next = cursor.advance(&page, &remaining);
    (page.into_iter().map(|(_, room)| room).collect(), next)
}

fn newest_first<T>(mut rooms: Vec<(Activity, T)>) -> Vec<(Activity, T)> {
    // The derived order puts all messages before all joins, each oldest first. The merge takes from the back of both.
    rooms.sort_unstable_by_key(|(activity, _)| *activity);
    let first_join = rooms.partition_point(|(activity, _)| matches!(activity, Activity::Message { .. }));
    let mut joins = rooms.split_off(first_join);
    let with_messages = rooms;

    let mut merged = Vec::with_capacity(with_messages.len() + joins.len());
    for (message, room) in with_messages.into_iter().rev() {
        // A join without a stored time is compared by position alone, because `None` is less than any time.
        let is_newer = |join: Activity| join.position() > message.position() || join.time() > message.time();
        while let Some(newer) = joins.pop_if(|(join, _)| is_newer(*join)) {
            merged.push(newer);
        }
        merged.push((message, room));
    }
    merged.extend(joins.into_iter().rev());
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests identify each room by the position of its activity.
    fn message(position: u64, at: Stamp) -> (Activity, u64) {
        (Activity::Message { at, position: Position(position) }, position)
    }

    fn join(position: u64, at: Option<Stamp>) -> (Activity, u64) {
        (Activity::Join { position: Position(position), at }, position)
    }

    #[test]
    fn pages_of_any_size_list_each_room_once_by_time() {
        let live = [message(1, 50), join(2, Some(60)), message(3, 70), join(9, None), message(10, 90)];
        let imported = [message(4, 20), message(5, 65), message(6, 20), message(7, 10), message(8, 55)];
        for limit in 1..=live.len() + imported.len() + 1 {
            let mut listed = Vec::new();
            let mut cursor = Some(RoomCursor::START);
            while let Some(before) = cursor {
                let (page, next) = page_of_rooms([live, imported].concat(), before, limit);
                listed.extend(page);
                cursor = next.map(|next| next.to_string().parse().unwrap());
            }
            assert_eq!(listed, [10, 9, 3, 5, 2, 8, 1, 6, 4, 7], "pages of {limit}");
        }
    }

    #[test]
    fn without_imports_the_cursor_is_a_position() {
        let rooms = vec![message(1, 50), join(3, None), message(5, 50), join(7, Some(50))];
        let (page, next) = page_of_rooms(rooms, RoomCursor::START, 3);
        assert_eq!((page, next.unwrap().to_string()), (vec![7, 5, 3], Position(3).to_string()));
    }

    #[test]
    fn listed_room_that_gets_a_message_is_not_listed_again() {
        let quiet_room = message(2, 10);
        let joined_room = join(1, Some(50));
        let (first_page, next) = page_of_rooms(vec![joined_room, quiet_room], RoomCursor::START, 1);
        assert_eq!(first_page, [1]);

        let joined_room_with_message = message(3, 60);
        let second_page = page_of_rooms(vec![joined_room_with_message, quiet_room], next.unwrap(), 9);
        assert_eq!(second_page, (vec![2], None));
    }
}
