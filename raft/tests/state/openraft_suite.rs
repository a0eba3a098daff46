//! Runs openraft's storage test suite on our log and state machine, both as they are and reopened before each step.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::Stream;
use moim_raft::{
    disk::{
        checkpoint::Checkpoints,
        log::{Log, WalOptions},
        snapshot::Snapshots,
    },
    level,
    machine::{PendingSnapshot, StateMachine},
    net::SnapshotFile,
    propose::Proposals,
    raft::{LogEntry, LogId, SnapshotMeta, StoredMembership, TypeConfig, Vote},
};
use openraft::{
    LogState, OptionalSend, StorageError,
    storage::{EntryResponder, IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
    type_config::alias::SnapshotOf,
};
use tempfile::TempDir;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard, mpsc, oneshot};

use crate::temp_directory;

type RaftSnapshot = SnapshotOf<TypeConfig, SnapshotFile>;

fn open_log(dir: &Path, options: &WalOptions) -> Log {
    Log::open(&dir.join("log"), options.clone()).expect("the log opens")
}

type ClosedSignal = oneshot::Receiver<()>;

fn open_state_machine(dir: &Path) -> (StateMachine, ClosedSignal) {
    let snapshots = Snapshots::open(&dir.join("snapshots")).expect("the snapshots open");
    let (checkpoints, loaded) = Checkpoints::open(&dir.join("state"), &snapshots).expect("the checkpoint opens");
    let (feed, _player) = mpsc::channel(1);
    let proposals = Arc::new(Proposals::default());
    let node_id = 1;
    StateMachine::open(node_id, level::KNOWN, checkpoints, loaded, snapshots, proposals, feed, Default::default())
        .expect("the machine opens")
}

struct PlainStorageBuilder(WalOptions);

impl StoreBuilder<TypeConfig, Log, StateMachine, TempDir> for PlainStorageBuilder {
    async fn build(&self) -> Result<(TempDir, Log, StateMachine), StorageError<TypeConfig>> {
        let dir = temp_directory::temp_dir();
        let log = open_log(dir.path(), &self.0);
        let (machine, _) = open_state_machine(dir.path());
        Ok((dir, log, machine))
    }
}

/// A log reader is a clone of this, so its reads reopen the shared log too.
#[derive(Clone)]
struct ReopenEachStepLog {
    dir: PathBuf,
    log: Arc<Mutex<Option<Log>>>,
}

impl ReopenEachStepLog {
    async fn reopen(&self) -> MappedMutexGuard<'_, Log> {
        let mut log = self.log.lock().await;
        // Dropping the log closes it, which must happen before it is opened again.
        drop(log.take());
        MutexGuard::map(log, |log| log.insert(open_log(&self.dir, &WalOptions::default())))
    }
}

impl RaftLogReader<TypeConfig> for ReopenEachStepLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: std::ops::RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        self.reopen().await.try_get_log_entries(range).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.reopen().await.limited_get_log_entries(start, end).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.reopen().await.read_vote().await
    }
}

impl RaftLogStorage<TypeConfig> for ReopenEachStepLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.reopen().await.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.reopen().await.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.reopen().await.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.reopen().await.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.reopen().await.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.reopen().await.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.reopen().await.purge(upto).await
    }
}

struct ReopenEachStepMachine {
    dir: PathBuf,
    open: Option<(StateMachine, ClosedSignal)>,
}

impl ReopenEachStepMachine {
    async fn reopen(&mut self) -> &mut StateMachine {
        if let Some((machine, closed)) = self.open.take() {
            drop(machine);
            _ = closed.await;
        }
        let (machine, _) = self.open.insert(open_state_machine(&self.dir));
        machine
    }
}

impl RaftStateMachine<TypeConfig> for ReopenEachStepMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = PendingSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.reopen().await.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        self.reopen().await.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> PendingSnapshot {
        self.reopen().await.get_snapshot_builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        self.reopen().await.install_snapshot(meta, file).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.reopen().await.get_current_snapshot().await
    }
}

struct ReopenEachStepBuilder;

impl StoreBuilder<TypeConfig, ReopenEachStepLog, ReopenEachStepMachine, TempDir> for ReopenEachStepBuilder {
    async fn build(&self) -> Result<(TempDir, ReopenEachStepLog, ReopenEachStepMachine), StorageError<TypeConfig>> {
        let dir = temp_directory::temp_dir();
        let machine = ReopenEachStepMachine { dir: dir.path().to_path_buf(), open: None };
        let log = ReopenEachStepLog { dir: dir.path().to_path_buf(), log: Arc::default() };
        Ok((dir, log, machine))
    }
}

/// Runs the suite on a thread with a large stack, because its future is large.
fn run_openraft_suite<L, M>(stores: impl StoreBuilder<TypeConfig, L, M, TempDir> + 'static)
where
    L: RaftLogStorage<TypeConfig> + 'static,
    M: RaftStateMachine<TypeConfig> + 'static,
{
    let suite = move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(Suite::test_all(stores)).unwrap();
    };
    std::thread::Builder::new().stack_size(32 << 20).spawn(suite).unwrap().join().unwrap();
}

#[test]
fn openrafts_suite_passes() {
    run_openraft_suite(PlainStorageBuilder(WalOptions::default()));
}

#[test]
fn openrafts_suite_passes_when_each_write_begins_a_log_segment() {
    run_openraft_suite(PlainStorageBuilder(WalOptions {
        segment_bytes: 1,
        mark_every: Duration::from_millis(1),
        ..WalOptions::default()
    }));
}

#[test]
fn openrafts_suite_passes_when_storage_is_reopened_before_each_step() {
    run_openraft_suite(ReopenEachStepBuilder);
}
