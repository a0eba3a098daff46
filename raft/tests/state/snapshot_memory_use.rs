//! Tests that building or installing a large snapshot takes only a fraction of its size in memory.
//!
//! Each of these two steps runs in its own child process. Only the growth of memory counts, because what sled used
//! beforehand is not due to the snapshot.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use moim_raft::{
    disk::{
        checkpoint::{AppliedPoint, Checkpoints, LoadedCheckpoint},
        kv::Kv,
        snapshot::Snapshots,
    },
    raft::LogId,
    wire::{WireLogId, WireMembership, WireStoredMembership},
};

use crate::{table, temp_directory, test_size::test_size};

pub const MIB: u64 = 1 << 20;
const KV_VALUE_BYTES: usize = 4096;
const CHECKPOINT_BYTES: u64 = 16 * MIB;
/// Memory that an installation may take, whatever the size of the snapshot.
const INSTALL_MEMORY_MAX: u64 = 192 * MIB;

const STATE_DIRECTORY_VAR: &str = "MOIM_TEST_DIRECTORY";
const CHILD_STEP_VAR: &str = "MOIM_TEST_STEP";

fn test_state_size_bytes() -> u64 {
    test_size(208, 512) * MIB
}

fn log_id(index: u64) -> WireLogId {
    WireLogId { index, term: 1, node: 1 }
}

pub fn checkpoint_point(kv: &Kv, index: u64) -> AppliedPoint {
    let membership = WireStoredMembership { id: None, membership: WireMembership { voters: vec![], nodes: vec![] } };
    AppliedPoint { applied: Some(log_id(index)), membership, hash: kv.sum().hash, pairs: kv.sum().pairs }
}

/// Reads a memory figure of this process from the kernel: `VmRSS` is the resident size, and `VmHWM` its peak.
pub fn process_memory_bytes(field: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    let kibibytes: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kibibytes * 1024
}

/// Resets the process's peak memory, and returns the resident size that it starts from.
fn reset_peak_memory() -> u64 {
    let resident = process_memory_bytes("VmRSS");
    let reset_peak_command = "5";
    fs::write("/proc/self/clear_refs", reset_peak_command).unwrap();
    resident
}

/// A step's memory in bytes, which the child process passes to the test through a file.
struct StepMemory {
    before: u64,
    growth: u64,
}

impl StepMemory {
    fn peak_since(before: u64) -> Self {
        Self { before, growth: process_memory_bytes("VmHWM").saturating_sub(before) }
    }

    fn save(&self, dir: &Path) {
        fs::write(dir.join("measurement"), format!("{} {}", self.before, self.growth)).unwrap();
    }

    fn load(dir: &Path) -> Self {
        let measurement = fs::read_to_string(dir.join("measurement")).unwrap();
        let (before, growth) = measurement.split_once(' ').unwrap();
        Self { before: before.parse().unwrap(), growth: growth.parse().unwrap() }
    }
}

fn incompressible_value(seed: &mut u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(KV_VALUE_BYTES);
    while bytes.len() < KV_VALUE_BYTES {
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        bytes.extend(seed.to_le_bytes());
    }
    bytes
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

pub fn open_checkpoints(dir: &Path) -> (Checkpoints, LoadedCheckpoint) {
    let snapshots = Snapshots::open(&dir.join("snapshots")).unwrap();
    Checkpoints::open(&dir.join("state"), &snapshots).unwrap()
}

fn write_checkpoint(checkpoints: &mut Checkpoints, kv: &mut Kv, index: u64) {
    let point = checkpoint_point(kv, index);
    checkpoints.checkpoint(kv.freeze(), point);
    block_on(checkpoints.wait_idle()).unwrap();
}

/// Returns the log index of the last checkpoint.
fn fill_state(checkpoints: &mut Checkpoints, kv: &mut Kv) -> u64 {
    let mut seed = 0x9e37_79b9_7f4a_7c15;
    let mut index = 0;
    for n in 0..test_state_size_bytes() / KV_VALUE_BYTES as u64 {
        kv.put([&[table::HISTORY][..], &n.to_be_bytes()].concat().into(), incompressible_value(&mut seed).into());
        if kv.changed_bytes() as u64 >= CHECKPOINT_BYTES {
            index += 1;
            write_checkpoint(checkpoints, kv, index);
            let written_changes = kv.pop_frozen_overlay().unwrap();
            checkpoints.discard(written_changes);
        }
    }
    index += 1;
    write_checkpoint(checkpoints, kv, index);
    index
}

fn build_snapshot(dir: &Path) {
    let (mut checkpoints, LoadedCheckpoint { mut kv, .. }) = open_checkpoints(dir);
    let index = fill_state(&mut checkpoints, &mut kv);
    // Closing waits for any reopening of sled, which would otherwise be measured too.
    checkpoints.close();
    // Read the pairs first, because a scan grows sled's cache, which is not the snapshot's memory.
    let pairs: Vec<_> = kv.iter().collect();
    let snapshots = Snapshots::open(&dir.join("snapshots")).unwrap();
    let before = reset_peak_memory();
    let rows = pairs.iter().map(|(key, value)| Ok((&**key, &**value)));
    let path = snapshots.write(rows, &checkpoint_point(&kv, index)).unwrap();
    StepMemory::peak_since(before).save(dir);
    fs::rename(&path, dir.join("built")).unwrap();
}

fn install_snapshot(dir: &Path) {
    let (checkpoints, _) = open_checkpoints(dir);
    let file = dir.join("received");
    let built_by_sender = dir.with_file_name("sender").join("built");
    fs::rename(built_by_sender, &file).unwrap();
    let last_log_id = moim_raft::disk::snapshot::SnapshotReader::open(&file).unwrap().point().applied.map(LogId::from);
    let before = reset_peak_memory();
    let loaded = checkpoints.install(&file, last_log_id).blocking_recv().unwrap().unwrap();
    assert_eq!(loaded.kv.sum().pairs, test_state_size_bytes() / KV_VALUE_BYTES as u64);
    StepMemory::peak_since(before).save(dir);
}

#[test]
#[ignore = "a child of other tests"]
fn one_step() {
    let Some(dir) = std::env::var_os(STATE_DIRECTORY_VAR).map(PathBuf::from) else { return };
    match std::env::var(CHILD_STEP_VAR).unwrap().as_str() {
        "build" => build_snapshot(&dir),
        _ => install_snapshot(&dir),
    }
}

fn measure_step_in_child(dir: &Path, step: &str) -> StepMemory {
    fs::create_dir_all(dir).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    let child = child
        .args(["--exact", "snapshot_memory_use::one_step", "--ignored"])
        .env(STATE_DIRECTORY_VAR, dir)
        .env(CHILD_STEP_VAR, step);
    assert!(child.stdout(Stdio::null()).status().unwrap().success(), "{step}");
    StepMemory::load(dir)
}

#[test]
fn a_large_snapshot_is_built_and_installed_in_a_fraction_of_its_size() {
    let dir = temp_directory::temp_dir();
    let build = measure_step_in_child(&dir.path().join("sender"), "build");
    let snapshot_bytes = fs::metadata(dir.path().join("sender").join("built")).unwrap().len();
    assert!(snapshot_bytes >= test_state_size_bytes(), "{snapshot_bytes}");
    let install = measure_step_in_child(&dir.path().join("receiver"), "install");
    println!(
        "{} MiB: built with {} MiB more than the {} before, installed with {} more than {}",
        snapshot_bytes / MIB,
        build.growth / MIB,
        build.before / MIB,
        install.growth / MIB,
        install.before / MIB
    );
    assert!(build.growth < snapshot_bytes / 8, "built with {} MiB more", build.growth / MIB);
    assert!(install.growth < INSTALL_MEMORY_MAX, "installed with {} MiB more", install.growth / MIB);
}
