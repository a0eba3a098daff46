//! Tests a race between attaching a seat and removing it.

use moim_raft::command::{AttachedSession, Effect, Position, UnseatReason};

use super::*;

/// The user is disconnected after the session is committed, but before its connection picks up the seat.
#[test]
fn disconnected_seat_stays_visible_to_a_pending_attach() {
    let metrics = Metrics::default();
    let node = 1;
    let queue_bytes_max = 1 << 20;
    let seats = Seats::new(node, queue_bytes_max, EventEncoder::default(), &metrics);
    let mut fanout = FanoutWriter::default();
    let epoch = SessionEpoch { sid: Sid::from_random([1; _]), generation: 1 };
    let ns = Namespace::new("/").expect("a name");
    let user = User::new("ada").expect("a name");
    let disconnected =
        Effect::Unseated { holder: epoch.clone(), ns: ns.clone(), user: user.clone(), why: UnseatReason::Disconnected };
    let attached = AttachedSession {
        holder: epoch.clone(),
        node,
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

    let pending_attach = seats.register_pending_attach(&epoch.sid, &Arc::default());
    seats.play(Position(1), Effect::Seated(attached), &mut fanout);
    seats.play(Position(2), disconnected, &mut fanout);
    assert!(seats.is_empty());
    assert!(seats.get(&epoch).is_some_and(|seat| seat.is_disconnected()));

    drop(pending_attach);
    assert!(seats.get(&epoch).is_none());
}
