use moim_raft::command::{Attached, Effect, Position, Unseated};

use super::*;

/// The user is disconnected after the session was committed, and before the connection that opened it gets the seat.
#[test]
fn a_seat_that_was_disconnected_is_there_for_the_connection_that_waits_for_it() {
    let metrics = Metrics::default();
    let (seats, mut touched) = (Seats::new(1, 1 << 20, Encoder::default(), &metrics), Touched::default());
    let holder = Holder { sid: Sid::from_random([1; _]), generation: 1 };
    let (ns, user) = (Namespace::new("/").expect("a name"), User::new("ada").expect("a name"));
    let disconnected =
        Effect::Unseated { holder: holder.clone(), ns: ns.clone(), user: user.clone(), why: Unseated::Disconnected };
    let attached = Attached {
        holder: holder.clone(),
        node: 1,
        incarnation: 1,
        ns,
        user,
        rooms: Vec::new(),
        entered: Vec::new(),
        silenced: Vec::new(),
        granted: Vec::new(),
        gap_ms: None,
        is_kept: false,
    };
    let expected = seats.expect(&holder.sid, &Arc::default());
    seats.play(Position(1), Effect::Seated(attached), &mut touched);
    seats.play(Position(2), disconnected, &mut touched);
    assert!(seats.is_empty());
    assert!(seats.get(&holder).is_some_and(|seat| seat.is_disconnected()));
    drop(expected);
    assert!(seats.get(&holder).is_none());
}
