//! Tests that sled's memory does not grow with the amount written or read. Each step runs in a child process, which
//! measures its peak.

use std::{env, ops::Bound, path::Path, process::Command};

use moim_raft::disk::checkpoint::LoadedCheckpoint;

use crate::{
    snapshot_memory_use::{MIB, block_on, checkpoint_point, open_checkpoints, process_memory_bytes},
    table, temp_directory,
};

const STATE_BYTES: u64 = 512 * MIB;
const PAGE_ROWS: u64 = 128;
const STEP_VAR: &str = "MOIM_TEST_SLED_STEP";

fn row_key(n: u64) -> Vec<u8> {
    [&[table::HISTORY][..], &n.to_be_bytes()].concat()
}

/// Runs one step in the current directory. `STEP_VAR` holds the step's name and the size of each value.
#[test]
#[ignore = "a child of other tests"]
fn one_step() {
    let Ok(step) = env::var(STEP_VAR) else { return };
    let (step, value_bytes) = step.split_once(' ').unwrap();
    let value = vec![7_u8; value_bytes.parse().unwrap()];
    let rows = STATE_BYTES / value.len() as u64;
    let (mut checkpoints, LoadedCheckpoint { mut kv, .. }) = open_checkpoints(Path::new("."));
    match step {
        "write" => {
            let checkpoint_bytes = 8 * MIB;
            for n in 0..rows {
                kv.put_new(row_key(n).into(), value.clone().into());
                let is_last_row = n == rows - 1;
                if kv.changed_bytes() as u64 >= checkpoint_bytes || is_last_row {
                    checkpoints.checkpoint(kv.freeze(), checkpoint_point(&kv, n));
                    block_on(checkpoints.wait_idle()).unwrap();
                    kv.pop_frozen_overlay();
                }
            }
        }
        "pages" => {
            // Closing stops the background verification, whose scan would disturb sled's cache. Reads still work.
            checkpoints.close();
            for page in 0..rows / PAGE_ROWS {
                let scan = match page % 2 {
                    0 => kv.scan_from(&[table::HISTORY], Bound::Included(&row_key(page * PAGE_ROWS))),
                    _ => kv.scan_back(&[table::HISTORY], &row_key((page + 1) * PAGE_ROWS)),
                };
                assert_eq!(scan.take(PAGE_ROWS as usize).count() as u64, PAGE_ROWS);
            }
        }
        "snapshot" => _ = checkpoints.snapshot().blocking_recv().unwrap().unwrap(),
        other => panic!("unknown step {other}"),
    }
    let peak_resident_field = "VmHWM";
    let peak = process_memory_bytes(peak_resident_field);
    println!("{step} of {value_bytes}: {} MiB", peak / MIB);
    assert!(peak < STATE_BYTES * 3 / 4, "the peak must stay well below the size of the state");
}

fn run_steps(steps: [&str; 2]) {
    let dir = temp_directory::temp_dir();
    for step in steps {
        let mut child = Command::new(env::current_exe().unwrap());
        child
            .args(["--exact", "sled_memory_use::one_step", "--ignored", "--nocapture"])
            .env(STEP_VAR, step)
            .current_dir(&dir);
        let output = child.output().unwrap();
        print!("{}", String::from_utf8_lossy(&output.stdout));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn short_scans_do_not_keep_their_leaves() {
    run_steps(["write 1024", "pages 1024"]);
}

#[test]
fn a_snapshot_does_not_keep_large_rows() {
    run_steps(["write 32768", "snapshot 32768"]);
}
