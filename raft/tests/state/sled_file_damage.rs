//! Tests that a node detects and reports damage to sled's files, and recovers its state after at most one more start.
//!
//! Each start runs in a child process, because sled may loop forever on damaged files.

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

/// Batches that write a few thousand pairs, and the resulting state.
fn sample_batches() -> (Vec<(Batch, BatchOutcome)>, State) {
    let mut commands = vec![vec![Command::Started(NodeInfo::default())], vec![Command::SetLimits(Limits::default())]];
    let users = test_size(48, 120);
    commands.push((0..users).map(open_session_command).collect());
    commands.extend((0..ROOM_COUNT).map(|room| (0..users).map(|user| join_room_command(user, room)).collect()));
    let mut state = State::default();
    let batches = (1..).zip(commands).map(|(sequence, commands)| {
        let batch = Batch { node: 1, incarnation: 1, sequence, stamp: sequence, commands };
        let outcome = state.apply(&batch);
        (batch, outcome)
    });
    (batches.collect(), state)
}

fn expected_sum() -> String {
    let (_, state) = sample_batches();
    format!("{:?}", state.kv().sum())
}

/// A directory with checkpoints, two snapshots, and a checkpoint that is newer than both.
fn directory_with_checkpoints() -> TempDir {
    let dir = temp_directory::temp_dir();
    let mut disk = DiskStateFixture::open(dir.path(), Vec::new(), SledTimeouts::default());
    let (batches, _) = sample_batches();
    for (nth, (batch, outcome)) in batches.iter().enumerate() {
        disk.apply(batch, outcome);
        match nth {
            5 | 7 => _ = disk.write_snapshot(),
            _ => disk.begin_checkpoint(),
        }
    }
    dir
}

#[derive(Clone, Copy, Debug)]
enum FileDamage {
    Deleted,
    Emptied,
    Halved,
    /// `at_eighth` is the offset, in eighths of the file's length.
    BitFlipped {
        at_eighth: u64,
    },
    BlockZeroed {
        at_eighth: u64,
    },
}

impl FileDamage {
    const ALL: [Self; 6] = [
        Self::Deleted,
        Self::Emptied,
        Self::Halved,
        Self::BitFlipped { at_eighth: 3 },
        Self::BitFlipped { at_eighth: 7 },
        Self::BlockZeroed { at_eighth: 0 },
    ];

    fn inflict(self, path: &Path) {
        if let Self::Deleted = self {
            return fs::remove_file(path).unwrap();
        }
        let file = fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
        let length = file.metadata().unwrap().len();
        match self {
            Self::Deleted => {}
            Self::Emptied => file.set_len(0).unwrap(),
            Self::Halved => file.set_len(length / 2).unwrap(),
            Self::BitFlipped { at_eighth } => {
                let at = length * at_eighth / 8;
                let mut byte = [0];
                if file.read_at(&mut byte, at).unwrap() == 1 {
                    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
                }
            }
            Self::BlockZeroed { at_eighth } => {
                let at = length * at_eighth / 8;
                file.write_all_at(&vec![0; 64.min(length - at) as usize], at).unwrap();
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

const STATE_DIRECTORY_VAR: &str = "MOIM_TEST_DIRECTORY";

/// Runs one start as a child process. Writes the state's checksum to the file `sum` if all of it is intact.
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
        Ok(Ok(sum)) => fs::write(dir.join("sum"), sum).unwrap(),
        failed => eprintln!("{failed:?}"),
    }
}

/// Starts up to twice, until a start succeeds. Returns the number of starts and the state's checksum.
fn start_until_recovered(dir: &Path) -> (usize, String) {
    let mut errors = Vec::new();
    for nth in 1..=2 {
        let mut start = process::Command::new(std::env::current_exe().unwrap());
        start
            .args(["--exact", "sled_file_damage::one_start", "--ignored", "--nocapture"])
            .env(STATE_DIRECTORY_VAR, dir);
        let output = start.output().unwrap();
        errors.push(format!("start {nth}, {}: {}", output.status, String::from_utf8_lossy(&output.stderr)));
        if let Ok(sum) = fs::read_to_string(dir.join("sum")) {
            return (nth, sum);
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

#[test]
fn the_state_is_recovered_after_any_damage_to_any_checkpoint_file() {
    let intact = directory_with_checkpoints();
    let sum = expected_sum();
    let state = intact.path().join("state");
    let mut damages = 0;
    let mut starts = 0;
    for file in list_files_recursively(&state) {
        // Most of sled's files are empty, so deleting them is the only possible damage.
        let empty = fs::metadata(&file).unwrap().len() == 0;
        let file = file.strip_prefix(&state).unwrap();
        let possible: &[FileDamage] = if empty { &[FileDamage::Deleted] } else { &FileDamage::ALL };
        for damage in possible {
            let dir = temp_directory::temp_dir();
            copy_dir(intact.path(), dir.path());
            damage.inflict(&dir.path().join("state").join(file));
            let (starts_needed, recovered_sum) = start_until_recovered(dir.path());
            println!("{damage:?} {}: {starts_needed}", file.display());
            assert_eq!(recovered_sum, sum, "{damage:?} {}", file.display());
            let names = fs::read_dir(dir.path().join("state")).unwrap().map(|entry| entry.unwrap().file_name());
            let size_file = "size";
            let left = names.filter(|name| name != size_file).count();
            assert!(left <= 3, "the present checkpoint, the file that names it, and the damaged one");
            damages += 1;
            starts += starts_needed;
        }
    }
    println!("{damages} times damaged, {starts} starts");
    assert!(damages > 40 && starts > damages, "some damage must be found by reading rather than on opening");
}

/// A sled slot with a valid checksum and an empty leaf, whose low key matches no other leaf.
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
    let dir = directory_with_checkpoints();
    for file in list_files_recursively(&dir.path().join("state/1/slabs")) {
        // sled names each of these files after the size of its slots.
        let slot_bytes: usize = file.file_name().unwrap().to_str().unwrap().parse().unwrap();
        let slots = fs::metadata(&file).unwrap().len() as usize / slot_bytes;
        fs::write(file, Vec::from_iter((0..slots).flat_map(|_| slot_with_unrelated_leaf(slot_bytes)))).unwrap();
    }
    assert_eq!(start_until_recovered(dir.path()), (2, expected_sum()));
}

#[test]
fn a_missing_checkpoint_is_rebuilt_and_a_damaged_snapshot_is_skipped() {
    let intact = directory_with_checkpoints();
    fs::remove_dir_all(intact.path().join("state")).unwrap();
    let newest_snapshot = list_files_recursively(&intact.path().join("snapshots")).pop().unwrap();
    FileDamage::BitFlipped { at_eighth: 7 }.inflict(&newest_snapshot);
    assert_eq!(start_until_recovered(intact.path()), (1, expected_sum()));
}
