//! Fills a store with random messages to make its state large. The tests do not check these messages.

use moim_raft::{
    Error, Store,
    command::{Command, Namespace, Reply, Room, SessionEpoch},
    state::AppliedCommand,
};
use tokio::{task::JoinSet, time::sleep};

use crate::{child_node::open_session_in_namespace, load_generator::WRITE_RETRY_DELAY, seeded_rng::FaultRng};

const UNCOMMITTED_MESSAGES_MAX: usize = 32;

/// Writes `total_bytes` in messages of `message_bytes` each, and waits until all are committed.
pub async fn write_filler_messages(
    store: &Store,
    name: String,
    total_bytes: usize,
    message_bytes: usize,
) -> moim_raft::Result<()> {
    let open = || open_session_in_namespace(store, Namespace::new("/fill").expect("a short name"), &name);
    let (sid, _) = retry_until_quorum(open).await?;
    let by = SessionEpoch { sid, generation: 1 };
    let room = Room::new(&name).expect("a short name");
    retry_until_quorum(|| store.propose_and_wait(Command::Join { by: by.clone(), room: room.clone() })).await?;
    let mut random = FaultRng::new(store.incarnation());
    let mut in_flight = JoinSet::new();
    for _ in 0..total_bytes / message_bytes {
        if in_flight.len() == UNCOMMITTED_MESSAGES_MAX {
            finish_one_write(&mut in_flight).await?;
        }
        let store = store.clone();
        let text = random_text(&mut random, message_bytes);
        let command = Command::Publish { by: by.clone(), room: room.clone(), text, mid: None };
        in_flight.spawn(async move { retry_until_quorum(|| store.propose_and_wait(command.clone())).await });
    }
    while !in_flight.is_empty() {
        finish_one_write(&mut in_flight).await?;
    }
    Ok(())
}

/// Retries an operation until there is a quorum, as clients do. A busy machine may briefly lose it.
async fn retry_until_quorum<T, F: Future<Output = moim_raft::Result<T>>>(
    attempt: impl Fn() -> F,
) -> moim_raft::Result<T> {
    loop {
        match attempt().await {
            Err(Error::Unavailable(_) | Error::DiskFull(_)) => sleep(WRITE_RETRY_DELAY).await,
            done => return done,
        }
    }
}

async fn finish_one_write(in_flight: &mut JoinSet<moim_raft::Result<AppliedCommand>>) -> moim_raft::Result<()> {
    let outcome = in_flight.join_next().await.expect("a write is in flight").map_err(Error::fatal)?;
    match outcome?.reply {
        Reply::Refused(why) => Err(Error::refused(format!("{why:?}"))),
        _ => Ok(()),
    }
}

/// Returns text with six random bits per byte, so that it barely compresses.
fn random_text(random: &mut FaultRng, bytes: usize) -> String {
    const CHARS_PER_DRAW: usize = 5;
    let mut text = String::with_capacity(bytes + CHARS_PER_DRAW);
    while text.len() < bytes {
        let mut bits = random.below(1 << (6 * CHARS_PER_DRAW));
        for _ in 0..CHARS_PER_DRAW {
            text.push(char::from(b' ' + (bits % 64) as u8));
            bits /= 64;
        }
    }
    text.truncate(bytes);
    text
}
