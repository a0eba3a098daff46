//! Connects the [`EventBuffer`] of recent events to Raft, to compactions and to the data directory.

use std::time::Duration;

use openraft::rt::WatchReceiver;
use tokio::{task::yield_now, time::timeout};

use super::Store;
use crate::{
    cluster::{clock::wall_clock, raft_handle::RaftHandle},
    command::Position,
    disk::space::DiskSpaceLevel,
    events::EventBuffer,
    machine::Replica,
};

/// Events compared with the state at a time. Apply waits during each batch.
const ERASURE_BATCH_EVENTS: usize = 64;
/// Timeout for saving the events, so that a hung disk cannot prevent a shutdown.
const EVENT_SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets apply name and date the event of a new leader, as the log has neither. Past terms yield `None`.
pub(super) fn set_leader_lookup(replica: &Replica, consensus: &RaftHandle) {
    let metrics = consensus.raft.server_metrics();
    replica.leader_lookup.get_or_init(|| {
        Box::new(move |term| {
            let metrics = metrics.borrow_watched().clone();
            if metrics.vote.leader_id().term != term {
                return None;
            }
            #[expect(clippy::disallowed_methods, reason = "dates an event")]
            Some((metrics.current_leader?, wall_clock()))
        })
    });
}

impl Store {
    pub fn events(&self) -> &EventBuffer {
        &self.0.replica.events
    }

    /// Removes or rewrites the events up to `position` whose text has since been deleted from the state or edited.
    pub async fn erase_deleted_events(&self, position: Position) {
        let events = self.events().events_up_to(position);
        let mut erasures = Vec::new();
        for batch in events.chunks(ERASURE_BATCH_EVENTS) {
            self.read(|state| {
                for event in batch {
                    if let Some(erasure) = event.kind.erasure(state) {
                        erasures.push((event, erasure));
                    }
                }
            });
            yield_now().await;
        }
        self.events().erase(position, erasures);
    }

    /// Saves the events for the next start, unless the disk is full or nothing has been applied yet.
    pub(super) async fn save_events(&self) {
        let replica = self.0.replica.clone();
        let data = self.0.local.dir().to_path_buf();
        let has_space = self.0.consensus.space.level() != DiskSpaceLevel::Full;
        let save = move || {
            // If apply continues after this, the next start finds a different hash and ignores the file.
            let (position, hash) = replica.read(|state| (state.position(), state.hash()));
            if has_space && position > Position(0) {
                replica.events.save(&data, hash);
            }
            Ok(())
        };
        _ = timeout(EVENT_SAVE_TIMEOUT, self.0.tasks.run_blocking(save)).await;
    }
}
