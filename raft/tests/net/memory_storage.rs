//! In-memory storage for openraft: a log, and a state machine that keeps all payloads in order.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    fs, io,
    ops::RangeBounds,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use moim_raft::{
    codec,
    net::SnapshotFile,
    raft::{EmptyApplyResponse, EncodedBatch, LogEntry, LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote},
};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage, RaftStateMachine, Snapshot},
    type_config::alias::SnapshotOf,
};

#[derive(Clone, Default)]
pub struct InMemoryRaftLog(Arc<Mutex<InMemoryLogContents>>);

#[derive(Default)]
struct InMemoryLogContents {
    entries: BTreeMap<u64, LogEntry>,
    vote: Option<Vote>,
    purged: Option<LogId>,
}

impl RaftLogReader<TypeConfig> for InMemoryRaftLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.0.lock().unwrap().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.lock().unwrap().vote)
    }
}

impl RaftLogStorage<TypeConfig> for InMemoryRaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let contents = self.0.lock().unwrap();
        let last = contents.entries.last_key_value().map(|(_, entry)| entry.log_id).or(contents.purged);
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.lock().unwrap().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.lock().unwrap().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let first_removed = last.map_or(0, |id| id.index + 1);
        drop(self.0.lock().unwrap().entries.split_off(&first_removed));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mut contents = self.0.lock().unwrap();
        contents.entries = contents.entries.split_off(&(upto.index + 1));
        contents.purged = Some(upto);
        Ok(())
    }
}

#[derive(Clone)]
pub struct InMemoryStateMachine {
    snapshot_dir: PathBuf,
    pub state: Arc<Mutex<InMemoryAppliedState>>,
}

#[derive(Default)]
pub struct InMemoryAppliedState {
    pub payloads: Vec<Bytes>,
    applied: Option<LogId>,
    membership: StoredMembership,
    pub snapshots_received: usize,
}

impl InMemoryStateMachine {
    pub fn new(snapshot_dir: PathBuf) -> Self {
        Self { snapshot_dir, state: Arc::default() }
    }
}

impl RaftStateMachine<TypeConfig> for InMemoryStateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.state.lock().unwrap();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state.lock().unwrap();
            state.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(EncodedBatch(bytes)) => state.payloads.push(bytes),
                EntryPayload::Membership(membership) => {
                    state.membership = StoredMembership::new(Some(entry.log_id), membership);
                }
            }
            if let Some(responder) = responder {
                responder.send(EmptyApplyResponse);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.payloads = codec::from_body(&fs::read(&snapshot.path)?)?;
        state.applied = meta.last_log_id;
        state.membership = meta.last_membership.clone();
        state.snapshots_received += 1;
        fs::remove_file(&snapshot.path)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>> {
        Ok(Some(self.build_snapshot().await?))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for InMemoryStateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, SnapshotFile>> {
        let state = self.state.lock().unwrap();
        let path = self.snapshot_dir.join(format!("snapshot-{}", state.applied.map_or(0, |id| id.index)));
        fs::write(&path, codec::body(&state.payloads)?)?;
        let meta = SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
        Ok(Snapshot { meta, snapshot: SnapshotFile { path } })
    }
}
