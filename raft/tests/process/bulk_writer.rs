//! Fills a state with messages of random text that no test counts.

use moim_raft::{
    Error, Store,
    command::{Command, Namespace, Reply, Room, SessionEpoch},
};
use tokio::{task::JoinSet, time::sleep};

use crate::{child_node::open_session_in_namespace, load_generator::WRITE_RETRY_DELAY, seeded_rng::FaultRng};

/// Largest number of messages that wait for their commit.
const UNCOMMITTED_MESSAGES_MAX: usize = 32;

/// Writes `bytes` bytes in messages of `each` bytes, and waits until all are committed.
pub async fn write_filler_messages(store: &Store, name: String, bytes: usize, each: usize) -> moim_raft::Result<()> {
    let open = || open_session_in_namespace(store, Namespace::new("/fill").expect("a short name"), &name);
    let (sid, _) = retry_until_quorum(open).await?;
    let by = SessionEpoch { sid, generation: 1 };
    let room = Room::new(&name).expect("a short name");
    retry_until_quorum(|| store.propose_and_wait(Command::Join { by: by.clone(), room: room.clone() })).await?;
    let mut random = FaultRng::new(store.incarnation());
    let mut waiting = JoinSet::new();
    for _ in 0..bytes / each {
        if waiting.len() == UNCOMMITTED_MESSAGES_MAX {
            check_write_accepted(waiting.join_next().await)?;
        }
        let store = store.clone();
        let text = random_text(&mut random, each);
        let command = Command::Publish { by: by.clone(), room: room.clone(), text, mid: None };
        waiting.spawn(async move { retry_until_quorum(|| store.propose_and_wait(command.clone())).await });
    }
    while !waiting.is_empty() {
        check_write_accepted(waiting.join_next().await)?;
    }
    Ok(())
}

/// Retries an operation as long as there is no quorum, as clients do. A busy machine may have none for a moment.
async fn retry_until_quorum<T, F: Future<Output = moim_raft::Result<T>>>(
    attempt: impl Fn() -> F,
) -> moim_raft::Result<T> {
    loop {
        match attempt().await {
            Err(Error::Unavailable(_)) => sleep(WRITE_RETRY_DELAY).await,
            done => return done,
        }
    }
}

fn check_write_accepted(
    called: Option<Result<moim_raft::Result<moim_raft::state::AppliedCommand>, tokio::task::JoinError>>,
) -> moim_raft::Result<()> {
    match called.expect("somebody waits").map_err(Error::fatal)??.reply {
        Reply::Refused(why) => Err(Error::refused(format!("{why:?}"))),
        _ => Ok(()),
    }
}

/// Random text with six random bits per byte, so that it hardly compresses.
fn random_text(random: &mut FaultRng, bytes: usize) -> String {
    let mut text = String::with_capacity(bytes + 4);
    while text.len() < bytes {
        let bits = random.below(1 << 30);
        text.extend((0..5).map(|n| char::from(b' ' + (bits >> (6 * n) & 0x3f) as u8)));
    }
    text.truncate(bytes);
    text
}
