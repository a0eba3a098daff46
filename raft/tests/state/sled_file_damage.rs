//! Tests that a node detects and reports damage to sled's files, and recovers its state after at most one more start.
//!
//! Each start runs in a child process, because sled may loop forever on damaged files. The child has all sample batches
//! as its log, so it can rebuild the state from any intact checkpoint or snapshot.

use std::{
    fs,
    os::unix::fs::FileExt,
    panic::catch_unwind,
    path::{Path, PathBuf},
    process,
    time::Duration,
};

use moim_raft::{
    command::{Batch, Command, Limits, Namespace, NodeInfo, Room, SessionEpoch, Sid, User},
    disk::checkpoint::SledTimeouts,
    state::{BatchOutcome, State},
};
use tempfile::TempDir;

use crate::{disk_state_fixture::DiskStateFixture, temp_directory, test_size::test_size};

const ROOM_COUNT: u8 = 8;
const ZEROED_BLOCK_BYTES: u64 = 64;
const STATE_DIRECTORY_VAR: &str = "MOIM_TEST_DIRECTORY";
/// A child writes the state's checksum to this file only if its start succeeds.
const CHECKSUM_FILE: &str = "sum";

fn test_ns() -> Namespace {
    Namespace::new("/").unwrap()
}

fn test_sid(user: u8) -> Sid {
    Sid::from_random([user; 16])
}

fn open_session_command(user: u8) -> Command {
    let name = User::new(format!("user {user}")).unwrap();
    Command::Open { sid: test_sid(user), ns: test_ns(), user: name, guest: false, pid: [user; 32] }
}

fn join_room_command(user: u8, room: u8) -> Command {
    let by = SessionEpoch { sid: test_sid(user), generation: 1 };
    Command::Join { by, room: Room::new(format!("room {room}")).unwrap() }
}

/// Batches that write a few thousand key-value pairs, and the resulting state.
fn sample_batches() -> (Vec<(Batch, BatchOutcome)>, State) {
    let mut commands_by_batch =
        vec![vec![Command::Started(NodeInfo::default())], vec![Command::SetLimits(Limits::default())]];
    let users = test_size(48, 120);
    commands_by_batch.push((0..users).map(open_session_command).collect());
    for room in 0..ROOM_COUNT {
        commands_by_batch.push((0..users).map(|user| join_room_command(user, room)).collect());
    }
    let mut state = State::default();
    let batches = (1..).zip(commands_by_batch).map(|(sequence, commands)| {
        let batch = Batch { node: 1, incarnation: 1, sequence, stamp: sequence, commands };
        let outcome = state.apply(&batch);
        (batch, outcome)
    });
    (batches.collect(), state)
}

fn expected_checksum() -> String {
    let (_, state) = sample_batches();
    format!("{:?}", state.kv().sum())
}

fn directory_with_checkpoints_and_snapshots() -> TempDir {
    let dir = temp_directory::temp_dir();
    let mut disk = DiskStateFixture::open(dir.path(), Vec::new(), SledTimeouts::default());
    let (batches, _) = sample_batches();
    // The last batch comes later, so the newest checkpoint is newer than both snapshots.
    let snapshot_after_batches = [5, 7];
    for (nth, (batch, outcome)) in batches.iter().enumerate() {
        disk.apply(batch, outcome);
        if snapshot_after_batches.contains(&nth) {
            disk.write_snapshot();
        } else {
            disk.begin_checkpoint();
        }
    }
    dir
}

#[derive(Clone, Copy, Debug)]
enum FileDamage {
    Deleted,
    Emptied,
    Halved,
    BitFlipped { offset_in_eighths: u64 },
    BlockZeroed { offset_in_eighths: u64 },
}

impl FileDamage {
    const ALL: [Self; 6] = [
        Self::Deleted,
        Self::Emptied,
        Self::Halved,
        Self::BitFlipped { offset_in_eighths: 3 },
        Self::BitFlipped { offset_in_eighths: 7 },
        Self::BlockZeroed { offset_in_eighths: 0 },
    ];

    fn inflict(self, path: &Path) {
        if let Self::Deleted = self {
            return fs::remove_file(path).unwrap();
        }
        let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
        let length = file.metadata().unwrap().len();
        match self {
            Self::Deleted => unreachable!("handled above"),
            Self::Emptied => file.set_len(0).unwrap(),
            Self::Halved => file.set_len(length / 2).unwrap(),
            Self::BitFlipped { offset_in_eighths } => {
                let at = length * offset_in_eighths / 8;
                let mut byte = [0];
                if file.read_at(&mut byte, at).unwrap() == 1 {
                    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
                }
            }
            Self::BlockZeroed { offset_in_eighths } => {
                let at = length * offset_in_eighths / 8;
                file.write_all_at(&vec![0; ZEROED_BLOCK_BYTES.min(length - at) as usize], at).unwrap();
            }
        }
    }
}

fn list_files_recursively(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> =
        entries.flat_map(|path| if path.is_dir() { list_files_recursively(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

#[test]
#[ignore = "a child of other tests"]
fn one_start() {
    let Some(dir) = std::env::var_os(STATE_DIRECTORY_VAR).map(PathBuf::from) else { return };
    let (batches, _) = sample_batches();
    let timeouts = SledTimeouts { read: Duration::from_millis(400), write: Duration::from_secs(2) };
    // Reading damaged data makes the reader panic.
    let started = catch_unwind(|| {
        let mut disk = DiskStateFixture::open(&dir, batches, timeouts);
        match disk.wait_for_verification() {
            None => Ok(format!("{:?}", disk.state.kv().sum())),
            Some(error) => Err(error),
        }
    });
    match started {
        Ok(Ok(checksum)) => fs::write(dir.join(CHECKSUM_FILE), checksum).unwrap(),
        failed => eprintln!("{failed:?}"),
    }
}

#[derive(Debug, PartialEq)]
struct Recovery {
    starts_needed: usize,
    checksum: String,
}

/// Panics if the second start fails too.
fn start_until_recovered(dir: &Path) -> Recovery {
    let mut errors = Vec::new();
    for nth in 1..=2 {
        let mut start = process::Command::new(std::env::current_exe().unwrap());
        start
            .args(["--exact", "sled_file_damage::one_start", "--ignored", "--nocapture"])
            .env(STATE_DIRECTORY_VAR, dir);
        let output = start.output().unwrap();
        errors.push(format!("start {nth}, {}: {}", output.status, String::from_utf8_lossy(&output.stderr)));
        if let Ok(checksum) = fs::read_to_string(dir.join(CHECKSUM_FILE)) {
            return Recovery { starts_needed: nth, checksum };
        }
    }
    panic!("the second start still finds damage\n{}", errors.join("\n"));
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

fn possible_damages(file: &Path) -> &'static [FileDamage] {
    let is_empty = fs::metadata(file).unwrap().len() == 0;
    if is_empty { &[FileDamage::Deleted] } else { &FileDamage::ALL }
}

fn assert_no_leftover_checkpoints(state_dir: &Path) {
    let names = fs::read_dir(state_dir).unwrap().map(|entry| entry.unwrap().file_name());
    let size_file = "size";
    let entries = names.filter(|name| name != size_file).count();
    assert!(entries <= 3, "only the current checkpoint, the file that names it, and the damaged one may remain");
}

#[test]
fn the_state_is_recovered_after_any_damage_to_any_checkpoint_file() {
    let intact = directory_with_checkpoints_and_snapshots();
    let expected = expected_checksum();
    let mut cases = 0;
    let mut starts = 0;
    for intact_file in list_files_recursively(&intact.path().join("state")) {
        let file = intact_file.strip_prefix(intact.path()).unwrap();
        for damage in possible_damages(&intact_file) {
            let copy = temp_directory::temp_dir();
            copy_dir(intact.path(), copy.path());
            damage.inflict(&copy.path().join(file));

            let Recovery { starts_needed, checksum } = start_until_recovered(copy.path());
            println!("{damage:?} {}: {starts_needed}", file.display());
            assert_eq!(checksum, expected, "{damage:?} {}", file.display());
            assert_no_leftover_checkpoints(&copy.path().join("state"));
            cases += 1;
            starts += starts_needed;
        }
    }
    println!("{cases} times damaged, {starts} starts");
    assert!(cases > 40, "too few cases to cover sled's files");
    assert!(starts > cases, "some damage must be found by reading rather than on opening, which costs a second start");
}

/// Forges a *slot*, where sled stores one leaf of its tree. The checksum is valid, but the leaf's low key is wrong.
fn slot_with_unrelated_leaf(slot_bytes: usize) -> Vec<u8> {
    let low_key = [0xff];
    let low_key_length = 1u64.to_le_bytes();
    let empty_fields = [0; 33];
    let leaf = [&low_key_length[..], &low_key, &empty_fields].concat();

    // A slot is `[compressed leaf][padding][length of the leaf][checksum]`.
    let compression_level = 1;
    let mut slot = zstd::encode_all(leaf.as_slice(), compression_level).unwrap();
    let length = slot.len() as u8;
    let length_bytes = if slot_bytes < 256 { 1 } else { 2 };
    let checksum_offset = slot_bytes - size_of::<u32>();
    slot.resize(checksum_offset, 0);
    slot[checksum_offset - length_bytes] = length;
    let sled_checksum_mask = 0xaf;
    slot.extend((crc32fast::hash(&slot) ^ sled_checksum_mask).to_le_bytes());
    slot
}

/// sled rereads a slot forever if it holds the wrong leaf, which happens when damage has cut off the newest metadata.
#[test]
fn a_start_that_hangs_in_its_first_read_ends_and_the_next_one_recovers() {
    let dir = directory_with_checkpoints_and_snapshots();
    for file in list_files_recursively(&dir.path().join("state/1/slabs")) {
        // sled names each of these files after the size of its slots.
        let slot_bytes: usize = file.file_name().unwrap().to_str().unwrap().parse().unwrap();
        let slots = fs::metadata(&file).unwrap().len() as usize / slot_bytes;
        fs::write(file, Vec::from_iter((0..slots).flat_map(|_| slot_with_unrelated_leaf(slot_bytes)))).unwrap();
    }
    assert_eq!(start_until_recovered(dir.path()), Recovery { starts_needed: 2, checksum: expected_checksum() });
}

#[test]
fn a_missing_checkpoint_is_rebuilt_and_a_damaged_snapshot_is_skipped() {
    let dir = directory_with_checkpoints_and_snapshots();
    fs::remove_dir_all(dir.path().join("state")).unwrap();
    let newest_snapshot = list_files_recursively(&dir.path().join("snapshots")).pop().unwrap();
    FileDamage::BitFlipped { offset_in_eighths: 7 }.inflict(&newest_snapshot);
    assert_eq!(start_until_recovered(dir.path()), Recovery { starts_needed: 1, checksum: expected_checksum() });
}
