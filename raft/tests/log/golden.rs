//! Checks that logs written by released versions still open. Never change their directories in `tests/golden`.

use std::{fs, path::Path};

use moim_raft::disk::log::Log;
use openraft::storage::RaftLogStorage;

use crate::{
    log_test_rig::{self, LogContents, LogTestRig, options, segments},
    temp_directory,
};

const SEGMENT_BYTES: u64 = 400;

/// Repeats the operations that produced the golden directory. `vote` and `append` take a term first.
async fn write_golden_log_records(rig: &mut LogTestRig) {
    rig.vote(1).await;
    rig.append(1, 0..6).await;
    rig.append(1, 6..12).await;
    rig.truncate(9).await;
    rig.vote(2).await;
    rig.append(2, 9..14).await;
    rig.purge(7).await;
    rig.append(2, 14..16).await;
}

#[tokio::test]
async fn the_log_of_format_1_opens() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/log-1");
    let copied = temp_directory::temp_dir();
    for file in fs::read_dir(golden).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), copied.path().join(file.file_name())).unwrap();
    }

    // Repeat the operations on a fresh log, only to learn the expected contents.
    let fresh = temp_directory::temp_dir();
    let mut rig = LogTestRig::new(Log::open(fresh.path(), options(SEGMENT_BYTES)).unwrap());
    write_golden_log_records(&mut rig).await;

    let mut log = Log::open(copied.path(), options(SEGMENT_BYTES)).unwrap();
    assert_eq!(LogContents::read_from(&log).await, rig.expected);
    assert_eq!(
        log.read_committed().await.unwrap(),
        Some(log_test_rig::log_id(2, 14)),
        "the rig commits the first entry of each append"
    );
    assert!(segments(copied.path()).len() > 1);
}

/// Writes the directory for a new format: `MOIM_GOLDEN=<directory> cargo test --test log write_golden -- --ignored`.
#[tokio::test]
#[ignore = "run by hand when the format changes"]
async fn write_golden() {
    let dir = std::env::var_os("MOIM_GOLDEN").expect("the directory to write");
    let mut rig = LogTestRig::new(Log::open(Path::new(&dir), options(SEGMENT_BYTES)).unwrap());
    write_golden_log_records(&mut rig).await;
    rig.log.close().await.unwrap();
}
