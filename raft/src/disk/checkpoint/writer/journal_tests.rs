//! Tests the journal and merges by comparing the checkpoint writer with an in-memory map.

use std::{collections::BTreeMap, fs, ops::Bound, thread};

use tempfile::TempDir;

use super::*;
use crate::{
    disk::{
        checkpoint::{
            journal::JOURNAL_FILE, leaf_repair::tests::pairs_for_damaged_leaves, leaf_split::is_filler,
            sled_point::SledPoint,
        },
        kv::Scan,
    },
    raft::StoredMembership,
    seeded_rng::FaultRng,
};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

const NEVER_MERGE: MergePolicy = MergePolicy { merge_bytes: 1 << 40 };
const ALWAYS_MERGE: MergePolicy = MergePolicy { merge_bytes: 0 };

/// Every change goes to both `kv`, which `writer` checkpoints, and the `model`.
struct ModelledWriter {
    writer: CheckpointWriter,
    kv: Kv,
    model: Pairs,
    rng: FaultRng,
    dir: TempDir,
}

fn message_key(room: u64, position: u64) -> Vec<u8> {
    [format!("room {room}\0").as_bytes(), &position.to_be_bytes()].concat()
}

fn collect_scan(scan: Scan) -> Vec<(Vec<u8>, Vec<u8>)> {
    scan.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

impl ModelledWriter {
    fn new() -> Box<Self> {
        Self::open(tempfile::tempdir().unwrap(), Pairs::new(), FaultRng::new(1))
    }

    fn open(dir: TempDir, model: Pairs, rng: FaultRng) -> Box<Self> {
        let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
        let current =
            state_directory::open_or_rebuild_sled(&dir.path().join("state"), &snapshots, &Default::default()).unwrap();
        let health = SledHealth::new();
        let reader = current.reader(&health);
        let kv =
            Kv::backed_by_checkpoint(reader.clone(), current.point.as_ref().map(AppliedPoint::sum).unwrap_or_default());
        let writer = CheckpointWriter::new(current, reader, snapshots, health, Arc::default());
        Box::new(Self { writer, kv, model, rng, dir })
    }

    fn restart(self: Box<Self>) -> Box<Self> {
        drop(self.writer);
        drop(self.kv);
        Self::open(self.dir, self.model, self.rng)
    }

    fn put_random_bytes(&mut self, key: Vec<u8>, bytes: u64) {
        let value = Vec::from_iter((0..bytes).map(|_| self.rng.below(256) as u8));
        self.kv.put(key.as_slice().into(), value.as_slice().into());
        self.model.insert(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        assert_eq!(self.kv.delete(key), self.model.remove(key).is_some());
    }

    fn random_key(&mut self) -> Vec<u8> {
        let room = self.rng.below(20);
        let position = self.rng.below(40) * 128;
        message_key(room, position)
    }

    fn change_randomly(&mut self, count: u64) {
        for _ in 0..count {
            let key = self.random_key();
            let deletion = None;
            let value_lengths = [deletion, deletion, Some(0), Some(100), Some(100), Some(5000)];
            match self.rng.pick(&value_lengths) {
                Some(bytes) => self.put_random_bytes(key, bytes),
                None => self.delete(&key),
            }
        }
    }

    fn checkpoint(&mut self, policy: MergePolicy) {
        let sum = self.kv.sum();
        let membership = (&StoredMembership::default()).into();
        let point = AppliedPoint { applied: None, membership, hash: sum.hash, pairs: sum.pairs };
        self.writer.merge_policy = policy;
        self.writer.run_job(CheckpointJob::Checkpoint(self.kv.freeze(), point)).unwrap();
        self.kv.pop_frozen_overlay();
    }

    /// Starts a merge of 6 MB, which takes several steps. The writer is left stopping, so it ends after the first.
    fn interrupt_merge(&mut self) {
        (0..150).for_each(|room| self.put_random_bytes(message_key(room, 1), 40_000));
        self.checkpoint(NEVER_MERGE);
        let journal_bytes = self.writer.current.journal.bytes;
        self.writer.stopping.store(true, Ordering::Relaxed);
        self.writer.run_job(CheckpointJob::Merge).unwrap();
        assert_eq!(self.writer.current.journal.bytes, journal_bytes, "the journal had all changes");
        assert!(matches!(self.writer.current.sled_point, SledPoint::MergingTo(_)));
    }

    fn rewrite_to_the_end(&mut self) {
        self.writer.run_job(CheckpointJob::Rewrite(oneshot::channel().0)).unwrap();
        while self.writer.rewrite.is_some() {
            self.writer.rewrite_next_batch().unwrap();
        }
    }

    fn rebuild_from_snapshot(mut self: Box<Self>) -> Box<Self> {
        self.writer.write_snapshot().unwrap();
        state_directory::mark_sled_dir_unusable(&self.writer.current.path).unwrap();
        self.restart()
    }

    fn journal_path(&self) -> PathBuf {
        self.writer.current.path.join(JOURNAL_FILE)
    }

    fn leaf_bytes_written(&self) -> u64 {
        self.writer.current.db.stats().cache.flush_sum.write_batch.heap_bytes_written
    }

    fn assert_matches_model(&mut self) {
        self.assert_full_scans_match_model();
        for _ in 0..20 {
            let key = self.random_key();
            self.assert_reads_around_key_match_model(&key);
        }
        let has_fillers = self.writer.current.db.iter().keys().any(|key| is_filler(&key.unwrap()));
        assert!(!has_fillers, "the temporary keys that force a leaf to split are removed");
    }

    fn assert_full_scans_match_model(&mut self) {
        assert!(collect_scan(self.kv.iter()).into_iter().eq(self.model.clone()));
        let rows = self.writer.all_rows().map(Result::unwrap);
        assert!(rows.map(|(key, value)| (key.to_vec(), value.to_vec())).eq(self.model.clone()));
    }

    fn assert_reads_around_key_match_model(&self, key: &[u8]) {
        let owned = |(key, value): (&Vec<u8>, &Vec<u8>)| (key.clone(), value.clone());
        let room_prefix = &key[..key.len() - size_of::<u64>()];
        let in_room = || self.model.iter().filter(|(other, _)| other.starts_with(room_prefix));
        assert_eq!(self.kv.get(key).as_deref(), self.model.get(key).map(Vec::as_slice));
        let later = in_room().filter(|(other, _)| other.as_slice() > key).map(owned);
        assert!(later.eq(collect_scan(self.kv.scan_from(room_prefix, Bound::Excluded(key)))));
        let earlier = in_room().rev().filter(|(other, _)| other.as_slice() < key).map(owned);
        assert!(earlier.eq(collect_scan(self.kv.scan_back(room_prefix, key))));
    }
}

#[test]
fn random_checkpoints_merges_rewrites_and_restarts_keep_the_pairs() {
    let mut state = ModelledWriter::new();
    for _ in 0..120 {
        state.change_randomly(60);
        let policy = state.rng.pick(&[NEVER_MERGE, NEVER_MERGE, NEVER_MERGE, ALWAYS_MERGE]);
        state.checkpoint(policy);
        match state.rng.below(12) {
            0 => state = state.restart(),
            1 => state.writer.reopen().unwrap(),
            2 => state.writer.run_job(CheckpointJob::Merge).unwrap(),
            3 => state.writer.run_job(CheckpointJob::Rewrite(oneshot::channel().0)).unwrap(),
            4..8 => state.writer.rewrite_next_batch().unwrap(),
            _ => state.writer.verify_next_batch().unwrap(),
        }
        state.assert_matches_model();
    }
}

#[test]
fn a_table_counts_as_empty_only_while_no_layer_has_a_row_of_it() {
    let mut state = ModelledWriter::new();
    // A key's first byte is its table. Each key is named after the layer that it is written to.
    let keys: [&[u8]; 3] = [b"sled", b"journal", b"overlay"];
    state.put_random_bytes(b"sled".to_vec(), 1);
    state.checkpoint(ALWAYS_MERGE);
    state.put_random_bytes(b"journal".to_vec(), 1);
    state.checkpoint(NEVER_MERGE);
    state = state.restart();
    assert_eq!(keys.map(|key| state.kv.has(key)), [true, true, false]);
    state.put_random_bytes(b"overlay".to_vec(), 1);
    assert_eq!(keys.map(|key| state.kv.scan(&key[..1]).count()), [1; 3]);
    keys.into_iter().for_each(|key| state.delete(key));
    state.checkpoint(NEVER_MERGE);
    state.assert_matches_model();
}

#[test]
fn a_start_uses_the_checkpoints_before_damage_in_the_journal() {
    let mut state = ModelledWriter::new();
    let cut_early: fn(&mut Vec<u8>, usize) = |file, intact_bytes| file.truncate(intact_bytes + 2);
    let cut_last_byte: fn(&mut Vec<u8>, usize) = |file, _| _ = file.pop();
    let flip_bit: fn(&mut Vec<u8>, usize) = |file, intact_bytes| file[intact_bytes + 40] ^= 1;
    for damage in [cut_early, cut_last_byte, flip_bit] {
        state.change_randomly(50);
        state.checkpoint(NEVER_MERGE);
        let intact = state.model.clone();
        let intact_bytes = state.writer.current.journal.bytes;
        state.change_randomly(50);
        state.checkpoint(NEVER_MERGE);
        let mut file = fs::read(state.journal_path()).unwrap();
        damage(&mut file, intact_bytes as usize);
        fs::write(state.journal_path(), file).unwrap();
        state.model = intact; // The damaged checkpoint is lost.
        state = state.restart();
        state.assert_matches_model();
    }
}

#[test]
fn a_journal_is_deleted_if_sled_was_written_without_it() {
    let mut state = ModelledWriter::new();
    state.change_randomly(200);
    state.checkpoint(NEVER_MERGE);
    let stale = fs::read(state.journal_path()).unwrap();
    state.change_randomly(200);
    state.checkpoint(ALWAYS_MERGE);
    fs::write(state.journal_path(), stale).unwrap();
    state = state.restart();
    state.assert_matches_model();
    assert!(!state.journal_path().exists());
}

#[test]
fn an_interrupted_merge_has_no_point_for_earlier_versions_and_is_repeated() {
    let mut state = ModelledWriter::new();
    state.change_randomly(200);
    state.checkpoint(ALWAYS_MERGE);
    state.interrupt_merge();
    state.change_randomly(200);
    state.checkpoint(ALWAYS_MERGE); // The writer is still stopping, so this only goes to the journal.
    state = state.restart();
    let point_in_sled = state.writer.current.db.get(APPLIED_POINT_KEY).unwrap();
    assert_eq!(point_in_sled, None, "an earlier version would rebuild the checkpoint");
    state.assert_matches_model();

    state.checkpoint(NEVER_MERGE);
    assert!(!state.journal_path().exists(), "the merge is repeated, whatever the policy");
    assert!(state.writer.current.db.contains_key(APPLIED_POINT_KEY).unwrap());
    state.restart().assert_matches_model();
}

#[test]
fn a_stop_begins_no_merge_for_a_checkpoint_or_a_snapshot() {
    let mut state = ModelledWriter::new();
    state.writer.stopping.store(true, Ordering::Relaxed);
    state.change_randomly(200);
    state.checkpoint(ALWAYS_MERGE);
    assert!(state.writer.write_snapshot().is_err());
    assert_eq!(state.writer.current.sled_point, SledPoint::At(None), "nothing was ever merged");
    state.restart().assert_matches_model();
}

#[test]
fn each_checkpoint_stores_the_size_of_the_state() {
    let mut state = ModelledWriter::new();
    for policy in [ALWAYS_MERGE, NEVER_MERGE] {
        state.change_randomly(200);
        state.checkpoint(policy);
        let bytes = state.model.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
        assert_eq!(size_file::read(state.writer.current.parent()), Some(bytes));
    }
    assert_damaged_size_file_is_overwritten(&state);
}

fn assert_damaged_size_file_is_overwritten(state: &ModelledWriter) {
    fs::write(state.writer.current.parent().join("size"), [b'x'; 100]).unwrap();
    assert_eq!(size_file::read(state.writer.current.parent()), None);
    state.writer.store_state_size();
    assert!(size_file::read(state.writer.current.parent()).is_some());
}

#[test]
fn an_interrupted_merge_without_its_journal_is_rebuilt_from_the_snapshot() {
    let mut state = ModelledWriter::new();
    state.change_randomly(200);
    state.checkpoint(NEVER_MERGE);
    state.writer.write_snapshot().unwrap();
    assert!(!state.journal_path().exists(), "sled is as new as the snapshot");
    let in_snapshot = state.model.clone();
    state.interrupt_merge();
    fs::remove_file(state.journal_path()).unwrap();
    state.model = in_snapshot;
    state.restart().assert_matches_model();
}

#[test]
fn a_long_scan_continues_after_a_batch_of_deleted_pairs() {
    let mut state = ModelledWriter::new();
    (0..2000).for_each(|n| state.put_random_bytes(message_key(1, n), 10));
    state.checkpoint(ALWAYS_MERGE);
    (0..1900).for_each(|n| state.delete(&message_key(1, n)));
    state.checkpoint(NEVER_MERGE);
    let mut before_all_pairs = APPLIED_POINT_KEY.to_vec();
    let first_batch = state.writer.current.read_batch(&mut before_all_pairs).unwrap();
    assert_eq!(first_batch, Some(vec![]), "the journal has deleted all of its pairs");
    state.assert_matches_model();
}

#[test]
fn scattered_messages_write_a_small_multiple_of_their_size() {
    const ROOMS: u64 = 200;
    const MESSAGE_BYTES: u64 = 100;
    const OLD_ROUNDS: u64 = 100;
    const NEW_ROUNDS: u64 = 150;
    let mut state = ModelledWriter::new();
    // Each round writes one message to every room.
    (0..ROOMS * OLD_ROUNDS).for_each(|n| state.put_random_bytes(message_key(n % ROOMS, n), MESSAGE_BYTES));
    state.checkpoint(ALWAYS_MERGE);
    let before = state.leaf_bytes_written();
    for round in OLD_ROUNDS..OLD_ROUNDS + NEW_ROUNDS {
        (0..ROOMS).for_each(|room| state.put_random_bytes(message_key(room, round * ROOMS), MESSAGE_BYTES));
        let adaptive_policy = state.writer.merge_policy;
        state.checkpoint(adaptive_policy);
    }
    let per_message = (state.leaf_bytes_written() - before) / (NEW_ROUNDS * ROOMS);
    assert!((1..5 * MESSAGE_BYTES).contains(&per_message), "{per_message} bytes per message; a leaf has 10,000");
}

const LONG_MESSAGE_ROOMS: u64 = 10;
const LONG_MESSAGE_BYTES: u64 = 10_000;

fn writer_after_adding_a_long_message_to_each_room() -> Box<ModelledWriter> {
    let mut state = ModelledWriter::new();
    let old_messages = 100 * LONG_MESSAGE_ROOMS;
    (0..old_messages).for_each(|n| state.put_random_bytes(message_key(n % LONG_MESSAGE_ROOMS, n), LONG_MESSAGE_BYTES));
    state.checkpoint(ALWAYS_MERGE);
    (0..LONG_MESSAGE_ROOMS)
        .for_each(|room| state.put_random_bytes(message_key(room, old_messages), LONG_MESSAGE_BYTES));
    state.checkpoint(ALWAYS_MERGE);
    state
}

#[test]
fn a_long_message_does_not_rewrite_its_room() {
    let state = writer_after_adding_a_long_message_to_each_room();
    let written_by_last_merge = state.writer.merge_policy.merge_bytes;
    assert!(
        written_by_last_merge / LONG_MESSAGE_ROOMS < 120_000,
        "a few leaves per room, not all of its 1,000,000 bytes"
    );
}

#[test]
fn deleting_long_messages_frees_their_leaves_even_after_they_were_overwritten() {
    let mut state = writer_after_adding_a_long_message_to_each_room();
    state.model.clone().keys().for_each(|key| state.put_random_bytes(key.clone(), LONG_MESSAGE_BYTES));
    state.checkpoint(ALWAYS_MERGE);
    state.model.clone().keys().for_each(|key| state.delete(key));
    state.checkpoint(ALWAYS_MERGE);
    state = state.restart();
    state.assert_matches_model();
    let leaves = state.writer.current.leaves_read();
    assert!(leaves <= 3, "scanning the emptied database has read {leaves} leaves");
}

#[test]
fn a_merge_a_rewrite_and_a_rebuild_leave_no_damaged_leaf() {
    let mut state = ModelledWriter::new();
    // These pairs produce leaves of the one compressed size that sled corrupts.
    let alphabet_size = 64;
    let short_pairs_per_leaf = 0;
    state.model = pairs_for_damaged_leaves(alphabet_size, short_pairs_per_leaf);
    state.model.iter().for_each(|(key, value)| state.kv.put(key.as_slice().into(), value.as_slice().into()));
    state.checkpoint(ALWAYS_MERGE);
    state = state.restart();
    state.assert_matches_model();

    state.rewrite_to_the_end();
    state = state.restart();
    state.assert_matches_model();

    state = state.rebuild_from_snapshot();
    // Intact copies of the leaves are still in memory. Reopening makes sled read them from disk.
    state.writer.reopen().unwrap();
    state.assert_matches_model();
}

#[test]
fn scans_during_leaf_splits_see_each_pair_and_nothing_else() {
    let mut state = ModelledWriter::new();
    let write_and_split_leaves = |state: &mut ModelledWriter| {
        (0..40).for_each(|n| state.put_random_bytes(message_key(n % 4, n), 20_000));
        state.checkpoint(ALWAYS_MERGE);
    };
    write_and_split_leaves(&mut state);
    let reader = state.writer.reader.clone();
    let keys = Vec::from_iter(state.model.keys().cloned());
    let scan =
        |is_descending| reader.rows((Bound::Unbounded, Bound::Unbounded), is_descending).map(|(key, _)| key.to_vec());
    thread::scope(|scope| {
        let writing = scope.spawn(|| (0..20).for_each(|_| write_and_split_leaves(&mut state)));
        while !writing.is_finished() {
            assert!(scan(false).eq(keys.clone()), "forwards");
            assert!(scan(true).eq(keys.iter().rev().cloned()), "backwards");
        }
    });
}
