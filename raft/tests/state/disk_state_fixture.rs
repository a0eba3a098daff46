//! Test fixture: a state with checkpoints and snapshots in a directory, and the log of batches that produced it.
//!
//! The state collects its changes in an in-memory *overlay*. A checkpoint *freezes* that overlay and writes it to disk
//! in the background. Once written, the frozen overlay can be discarded.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use moim_raft::{
    command::Batch,
    disk::{
        checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint, SledTimeouts},
        snapshot::{SnapshotReader, Snapshots},
    },
    raft::LogId,
    state::{BatchOutcome, State},
    wire::{WireLogId, WireMembership, WireStoredMembership},
};
use tempfile::TempDir;

use crate::temp_directory;

pub struct DiskStateFixture {
    dir: PathBuf,
    snapshots: Snapshots,
    checkpoints: Option<Checkpoints>,
    pub state: State,
    /// Counts since the checkpoints were opened, as does `Checkpoints::written`.
    discarded_overlays: u64,
    log: Vec<(Batch, BatchOutcome)>,
    applied_batches: usize,
    timeouts: SledTimeouts,
    /// Declared last, so that it is deleted after everything that uses it.
    _temporary: Option<TempDir>,
}

impl DiskStateFixture {
    pub fn new() -> Self {
        let dir = temp_directory::temp_dir();
        let mut disk = Self::open(dir.path(), Vec::new(), SledTimeouts::default());
        disk._temporary = Some(dir);
        disk
    }

    pub fn open(dir: &Path, log: Vec<(Batch, BatchOutcome)>, timeouts: SledTimeouts) -> Self {
        let snapshots = Snapshots::open(&dir.join("snapshots")).unwrap();
        let (checkpoints, loaded) = Checkpoints::open_with_timeouts(&dir.join("state"), &snapshots, timeouts).unwrap();
        let mut disk = Self {
            dir: dir.to_path_buf(),
            _temporary: None,
            snapshots,
            checkpoints: Some(checkpoints),
            state: State::default(),
            discarded_overlays: 0,
            log,
            applied_batches: 0,
            timeouts,
        };
        disk.replay_from_loaded(loaded);
        disk
    }

    fn checkpoints(&mut self) -> &mut Checkpoints {
        self.checkpoints.as_mut().expect("`None` only during `reopen`")
    }

    pub fn apply(&mut self, batch: &Batch, expected: &BatchOutcome) {
        self.log.push((batch.clone(), expected.clone()));
        self.apply_rest_of_log();
    }

    fn apply_rest_of_log(&mut self) {
        for (batch, expected) in &self.log[self.applied_batches..] {
            assert_eq!(self.state.apply(batch), *expected);
        }
        self.applied_batches = self.log.len();
    }

    fn applied_log_id(&self) -> WireLogId {
        WireLogId { index: self.applied_batches as u64, term: 1, node: 1 }
    }

    fn applied_point(&self) -> AppliedPoint {
        let membership =
            WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
        let sum = self.state.kv().sum();
        AppliedPoint { applied: Some(self.applied_log_id()), membership, hash: sum.hash, pairs: sum.pairs }
    }

    pub fn begin_checkpoint(&mut self) {
        let point = self.applied_point();
        let changes = self.state.kv_mut().freeze();
        self.checkpoints().checkpoint(changes, point);
    }

    /// Discards the overlays of finished checkpoints, even while another checkpoint is being written.
    pub fn discard_written_changes(&mut self) {
        while self.discarded_overlays < self.checkpoints().written() {
            self.discarded_overlays += 1;
            let written = self.state.kv_mut().pop_frozen_overlay().expect("as many as were frozen");
            self.checkpoints().discard(written);
        }
    }

    pub fn write_snapshot(&mut self) -> PathBuf {
        self.begin_checkpoint();
        let (path, point) = self.checkpoints().snapshot().blocking_recv().unwrap().unwrap();
        assert_eq!(point, self.applied_point());
        path
    }

    /// Writes a snapshot, installs the oldest one that is kept as if it came from a peer, and applies the rest of the
    /// log.
    pub fn install_snapshot(&mut self) {
        self.write_snapshot();
        let Some(oldest) = self.snapshots.newest_first().pop() else { return };
        let received = self.dir.join("received");
        std::fs::copy(&oldest, &received).unwrap();
        let id = SnapshotReader::open(&oldest).unwrap().point().applied.map(LogId::from);
        let loaded = self.checkpoints().install(&received, id).blocking_recv().unwrap().unwrap();
        // The frozen overlays belong to the old state, so none is left to discard.
        self.discarded_overlays = self.checkpoints().written();
        let old_kv = std::mem::take(self.state.kv_mut());
        self.replay_from_loaded(loaded);
        self.checkpoints().retire(old_kv);
    }

    pub fn restart(&mut self) {
        self.begin_checkpoint();
        self.reopen();
    }

    /// Restarts without a final checkpoint, which loses all changes since the last one.
    pub fn lose_unsaved_changes(&mut self) {
        self.reopen();
    }

    fn reopen(&mut self) {
        self.checkpoints = None; // This closes their directory, so that it can be opened again.
        self.state = State::default();
        let opened = Checkpoints::open_with_timeouts(&self.dir.join("state"), &self.snapshots, self.timeouts);
        let (checkpoints, loaded) = opened.unwrap();
        self.checkpoints = Some(checkpoints);
        self.discarded_overlays = 0;
        self.replay_from_loaded(loaded);
    }

    fn replay_from_loaded(&mut self, loaded: LoadedCheckpoint) {
        self.state = State::from_kv(loaded.kv);
        self.applied_batches = loaded.point.and_then(|point| point.index()).unwrap_or(0) as usize;
        self.apply_rest_of_log();
    }

    pub fn assert_equals(&mut self, other: &State) {
        assert_eq!(self.state.kv().sum(), other.kv().sum());
        let ours = self.state.pairs();
        let theirs = other.pairs();
        assert!(ours.map(|(k, v)| (k.to_vec(), v.to_vec())).eq(theirs.map(|(k, v)| (k.to_vec(), v.to_vec()))));
        assert_eq!(self.wait_for_verification(), None);
    }

    /// Waits until the checkpoint is verified or has failed. Returns the error that a node would exit with, if any.
    pub fn wait_for_verification(&mut self) -> Option<String> {
        let health = self.checkpoints().health();
        while !health.is_verified() && health.failed().is_none() {
            std::thread::sleep(Duration::from_millis(1));
        }
        health.failed()
    }
}
