//! Damages the log's files, its *segments*, and checks that the log either keeps everything acknowledged or refuses to
//! open. The *mark* is a file that records how far the log was synced, and a *group* is the records of one sync.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use moim_raft::disk::log::Log;
use openraft::storage::RaftLogStorage;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::{
    log_test_rig::{self, LogContents, LogTestRig, options, segments},
    temp_directory,
};

/// Small enough that every bit can be flipped.
const SEGMENT_BYTES: u64 = 600;
const SEGMENT_HEADER_BYTES: usize = 56;
const LARGE_SEGMENT_BYTES: u64 = 1 << 20;

/// Writes at least three segments, with votes, a truncation, a purge and commit points. `append` takes a term first.
async fn write_sample_log(dir: &Path) -> (LogTestRig, LogContents) {
    let mut rig = LogTestRig::new(Log::open(dir, options(SEGMENT_BYTES)).expect("an empty directory opens"));
    rig.vote(1).await;
    for index in 0..30 {
        rig.append(1, index..index + 1).await;
    }
    rig.truncate(25).await;
    rig.vote(2).await;
    rig.append(2, 25..28).await;
    rig.purge(20).await;
    for index in 28..45 {
        rig.append(2, index..index + 1).await;
    }
    let written = rig.expected.clone();
    (rig, written)
}

#[derive(Clone, Copy)]
enum FileChange<'a> {
    Overwrite(&'a [u8]),
    Delete,
}

use FileChange::{Delete, Overwrite};

async fn open_and_read(dir: &Path) -> LogContents {
    let log = Log::open(dir, options(SEGMENT_BYTES)).unwrap();
    LogContents::read_from(&log).await
}

struct LogDamageFixture {
    dir: TempDir,
    backup: TempDir,
    segments: Vec<PathBuf>,
    expected: LogContents,
}

impl LogDamageFixture {
    /// A cleanly closed log, whose mark is at its end.
    async fn after_close() -> Self {
        let dir = temp_directory::temp_dir();
        let (rig, written) = write_sample_log(&dir.path().join("log")).await;
        rig.log.close().await.unwrap();
        drop(rig);
        Self::new(dir, written)
    }

    /// A log as a killed process leaves it: copied while open, with the mark before its end.
    async fn after_kill() -> Self {
        let dir = temp_directory::temp_dir();
        let (rig, written) = write_sample_log(&dir.path().join("log")).await;
        let copy = temp_directory::temp_dir();
        copy_directory(&dir.path().join("log"), &copy.path().join("log")).unwrap();
        drop(rig);
        Self::new(copy, written)
    }

    fn new(dir: TempDir, written: LogContents) -> Self {
        let segments = segments(&dir.path().join("log"));
        assert!(segments.len() >= 3, "the sample log must fill some segments, not {}", segments.len());
        let backup = temp_directory::temp_dir();
        copy_directory(&dir.path().join("log"), &backup.path().join("log")).unwrap();
        Self { dir, backup, segments, expected: written }
    }

    fn log_dir(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    fn last_segment(&self) -> &Path {
        self.segments.last().unwrap()
    }

    fn last_segment_bytes(&self) -> Vec<u8> {
        fs::read(self.last_segment()).unwrap()
    }

    /// Changes the file at `path`, opens and reads the log, and then undoes the change.
    async fn open_with_change(&self, path: &Path, change: FileChange<'_>) -> Result<LogContents, String> {
        let dir = self.log_dir();
        match change {
            Overwrite(bytes) => fs::write(path, bytes).unwrap(),
            Delete => fs::remove_file(path).unwrap(),
        }
        let contents = match Log::open(&dir, options(SEGMENT_BYTES)) {
            Ok(log) => Ok(LogContents::read_from(&log).await),
            Err(e) => Err(e.to_string()),
        };
        // A successful open may have changed any file, so all are restored. After a refusal, only `path` needs that.
        if contents.is_ok() {
            fs::remove_dir_all(&dir).unwrap();
            copy_directory(&self.backup.path().join("log"), &dir).unwrap();
        } else {
            fs::copy(self.backup.path().join("log").join(path.file_name().unwrap()), path).unwrap();
            assert_eq!(segments(&dir), self.segments, "a refused log is not changed");
        }
        contents
    }

    async fn open_with_last_segment(&self, bytes: &[u8]) -> Result<LogContents, String> {
        self.open_with_change(self.last_segment(), Overwrite(bytes)).await
    }

    async fn assert_open_refused(&self, path: &Path, change: FileChange<'_>, case: &str) {
        let contents = self.open_with_change(path, change).await;
        assert!(contents.as_ref().is_err_and(|why| why.starts_with("refused")), "{case}: {contents:?}");
    }
}

fn segment_number(segment: &Path) -> u64 {
    segment.file_stem().unwrap().to_str().unwrap().parse().unwrap()
}

fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}.wal"))
}

fn flip_bit(bytes: &mut [u8], bit: usize) {
    bytes[bit / 8] ^= 1 << (bit % 8);
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        fs::copy(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}

#[tokio::test]
async fn the_log_is_complete_after_a_close_and_after_a_kill() {
    for fixture in [LogDamageFixture::after_close().await, LogDamageFixture::after_kill().await] {
        let whole = fixture.last_segment_bytes();
        assert_eq!(fixture.open_with_last_segment(&whole).await.unwrap(), fixture.expected);
    }
}

#[tokio::test]
async fn closed_log_truncated_anywhere_is_refused() {
    let fixture = LogDamageFixture::after_close().await;
    let whole = fixture.last_segment_bytes();
    for cut in 0..whole.len() {
        fixture.assert_open_refused(fixture.last_segment(), Overwrite(&whole[..cut]), &format!("cut at {cut}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_log_with_any_bit_flipped_is_refused() {
    let segment_count = LogDamageFixture::after_close().await.segments.len();
    let mut checks = JoinSet::new();
    for n in 0..segment_count {
        checks.spawn(assert_bit_flips_refused_in_segment(n));
    }
    while let Some(checked) = checks.join_next().await {
        checked.unwrap();
    }
}

async fn assert_bit_flips_refused_in_segment(n: usize) {
    let fixture = LogDamageFixture::after_close().await;
    let path = &fixture.segments[n];
    let mut bytes = fs::read(path).unwrap();
    let tail_bytes_max = 4096;
    let tail_start = bytes.len().saturating_sub(tail_bytes_max);
    for bit in tail_start * 8..bytes.len() * 8 {
        flip_bit(&mut bytes, bit);
        fixture.assert_open_refused(path, Overwrite(&bytes), &format!("segment {n}, bit {bit}")).await;
        flip_bit(&mut bytes, bit);
    }
}

/// After a kill the mark lags behind the log, so damage to the last group may pass for a torn write. Damage to an
/// earlier group must not.
#[tokio::test]
async fn a_killed_log_with_any_bit_flipped_loses_no_more_than_its_last_group() {
    let fixture = LogDamageFixture::after_kill().await;
    let mut bytes = fixture.last_segment_bytes();
    let mut without_last_group = fixture.expected.clone();
    without_last_group.entries.pop_last(); // The sample log's last group holds one entry.
    let mut first_tolerated_bit = None;
    for bit in 0..bytes.len() * 8 {
        flip_bit(&mut bytes, bit);
        if let Ok(contents) = fixture.open_with_last_segment(&bytes).await {
            first_tolerated_bit.get_or_insert(bit);
            assert!(contents == without_last_group || contents == fixture.expected, "bit {bit}: {contents:?}");
        }
        flip_bit(&mut bytes, bit);
    }

    // The first flip that was tolerated shows where the last group begins. A cut there must lose only that group.
    let cut = first_tolerated_bit.expect("the last group may look torn") / 8;
    let contents = fixture.open_with_last_segment(&bytes[..cut]).await;
    assert_eq!(contents.as_ref(), Ok(&without_last_group), "cut at {cut} of {}", bytes.len());
}

/// A truncated file looks like a shorter log. Only the mark can reveal the loss, and it is at the last segment's start.
#[tokio::test]
async fn truncated_killed_log_keeps_its_prefix_or_is_refused_below_the_mark() {
    let fixture = LogDamageFixture::after_kill().await;
    let whole = fixture.last_segment_bytes();
    // As the cut moves towards the end, the log is first refused, and then opens with more and more entries.
    let mut recovered_entries = 0;
    for cut in 0..whole.len() {
        match fixture.open_with_last_segment(&whole[..cut]).await {
            Ok(contents) => {
                assert!(contents.is_prefix_of(&fixture.expected), "cut at {cut}: {contents:?}");
                assert!(contents.entries.len() >= recovered_entries, "cut at {cut} keeps less than an earlier cut");
                recovered_entries = contents.entries.len();
            }
            Err(why) => {
                assert_eq!(recovered_entries, 0, "an earlier cut was accepted, but not the one at {cut}: {why}");
                assert!(why.starts_with("refused"), "cut at {cut}: {why}");
            }
        }
    }
    let written = fixture.expected.entries.len();
    assert!((written - 1..=written).contains(&recovered_entries), "losing the last byte costs at most the last entry");
}

#[tokio::test]
async fn log_with_a_missing_file_is_refused() {
    for fixture in [LogDamageFixture::after_close().await, LogDamageFixture::after_kill().await] {
        for path in &fixture.segments {
            fixture.assert_open_refused(path, Delete, &format!("without {}", path.display())).await;
        }
        let mark = fixture.log_dir().join("mark");
        fixture.assert_open_refused(&mark, Delete, "without the mark").await;
        fixture.assert_open_refused(&mark, Overwrite(&[0; 8192]), "with a zeroed mark").await;
    }
}

#[tokio::test]
async fn log_opens_with_zeros_garbage_or_old_records_in_its_unsynced_tail() {
    for fixture in [LogDamageFixture::after_close().await, LogDamageFixture::after_kill().await] {
        let whole = fixture.last_segment_bytes();
        let older = fs::read(&fixture.segments[0]).unwrap();
        let noise: Vec<u8> = (0..6000_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        let bytes_before_tear = 42;
        let start_of_first_group = &whole[SEGMENT_HEADER_BYTES..][..bytes_before_tear];
        let torn_group = [start_of_first_group, &[0; 512]].concat();
        for (case, tail) in [
            ("zeros", &vec![0; 5000]),
            ("garbage", &noise),
            ("old records", &older),
            ("itself", &whole),
            ("a torn group", &torn_group),
        ] {
            let bytes = [&whole[..], tail].concat();
            assert_eq!(fixture.open_with_last_segment(&bytes).await.unwrap(), fixture.expected, "{case}");
        }
    }
}

#[tokio::test]
async fn zeros_preallocated_after_a_killed_logs_end_are_overwritten() {
    let fixture = LogDamageFixture::after_kill().await;
    let dir = fixture.log_dir();
    fs::write(fixture.last_segment(), [&fixture.last_segment_bytes()[..], &[0; 300]].concat()).unwrap();
    let mut rig = LogTestRig::new(Log::open(&dir, options(100 * SEGMENT_BYTES)).unwrap());
    rig.expected = fixture.expected.clone();
    rig.append(3, 45..50).await;
    assert_eq!(segments(&dir), fixture.segments, "the last segment is continued");
    let written = rig.expected.clone();
    rig.log.close().await.unwrap();
    drop(rig);
    assert!(!fixture.last_segment_bytes().ends_with(&[0; 8]), "closing trims the zeros");
    assert_eq!(open_and_read(&dir).await, written);
}

/// If the same disk blocks held an earlier log, a power cut can expose its groups after the end of this one.
#[tokio::test]
async fn records_of_an_earlier_log_at_the_same_offset_are_ignored() {
    let dirs = [temp_directory::temp_dir(), temp_directory::temp_dir()];
    // Both logs stay open, because closing one would write a group that the other lacks at that offset.
    let [mut earlier, mut current] =
        dirs.each_ref().map(|dir| LogTestRig::new(Log::open(dir.path(), options(LARGE_SEGMENT_BYTES)).unwrap()));
    for index in 0..9 {
        earlier.append(1, index..index + 1).await;
        if index < 4 {
            current.append(1, index..index + 1).await;
        }
    }

    // Build a log from the current segment, followed by what the earlier segment holds beyond that length.
    let [earlier_file, current_file] = dirs.each_ref().map(|dir| segments(dir.path()).remove(0));
    let current_bytes = fs::read(&current_file).unwrap();
    let earlier_tail = fs::read(earlier_file).unwrap().split_off(current_bytes.len());
    let spliced = temp_directory::temp_dir();
    fs::copy(current_file.with_file_name("mark"), spliced.path().join("mark")).unwrap();
    fs::write(spliced.path().join(current_file.file_name().unwrap()), [current_bytes, earlier_tail].concat()).unwrap();
    let spliced_log = Log::open(spliced.path(), options(LARGE_SEGMENT_BYTES)).unwrap();
    assert_eq!(LogContents::read_from(&spliced_log).await, current.expected);
}

#[tokio::test]
async fn torn_log_accepts_appends_and_reopens() {
    let fixture = LogDamageFixture::after_kill().await;
    let whole = fixture.last_segment_bytes();
    fs::write(fixture.last_segment(), [&whole[..], &[0xff; 100]].concat()).unwrap();
    let dir = fixture.log_dir();
    let mut rig = LogTestRig::new(Log::open(&dir, options(SEGMENT_BYTES)).unwrap());
    rig.expected = fixture.expected.clone();
    rig.append(3, 45..50).await;
    let written = rig.expected.clone();
    drop(rig);
    assert_eq!(open_and_read(&dir).await, written);
}

/// Simulates a crash after a new segment's file was created, but before the mark moved into it.
#[tokio::test]
async fn unfinished_segment_is_recreated() {
    for partial_header in [&b""[..], b"moim-wal\0\0", &[0; 100]] {
        let fixture = LogDamageFixture::after_close().await;
        let dir = fixture.log_dir();
        let next_number = segment_number(fixture.last_segment()) + 1;
        fs::write(segment_path(&dir, next_number), partial_header).unwrap();
        assert_eq!(open_and_read(&dir).await, fixture.expected);
    }
}

#[tokio::test]
async fn log_that_crashed_while_creating_its_mark_opens_empty() {
    let dir = temp_directory::temp_dir();
    fs::write(dir.path().join("mark"), b"").unwrap();
    assert_eq!(open_and_read(dir.path()).await, LogContents::default());
}

/// A power cut can bring back some of the purged files and not others.
#[tokio::test]
async fn purged_segments_that_come_back_are_removed_again() {
    let fixture = LogDamageFixture::after_close().await;
    let dir = fixture.log_dir();
    let first = segment_number(&fixture.segments[0]);
    assert!(first > 2, "the sample log must have purged two segments");
    let purged_segment_before_a_gap = segment_path(&dir, first - 2);
    fs::write(purged_segment_before_a_gap, b"of another time").unwrap();
    assert_eq!(open_and_read(&dir).await, fixture.expected);
    assert_eq!(segments(&dir), fixture.segments);
}

#[tokio::test]
async fn a_log_in_use_refuses_a_second_owner() {
    let dir = temp_directory::temp_dir();
    let log = Log::open(dir.path(), options(SEGMENT_BYTES)).unwrap();
    let second = Log::open(dir.path(), options(SEGMENT_BYTES)).err().unwrap().to_string();
    assert!(second.contains("in use"), "{second}");
    drop(log);
    Log::open(dir.path(), options(SEGMENT_BYTES)).unwrap();
}

/// Waits until the log's only segment is longer than `len` and the mark is at its end. Returns the segment's length.
async fn wait_for_mark_beyond(dir: &Path, len: u64) -> u64 {
    let mark_file = || fs::read(dir.join("mark")).unwrap();
    let segment_len = || fs::metadata(&segments(dir)[0]).unwrap().len();
    // The mark file holds the synced length as eight bytes.
    let is_mark_at_end = || mark_file().windows(8).any(|bytes| bytes == segment_len().to_be_bytes());
    let polling = async {
        while segment_len() <= len || !is_mark_at_end() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), polling).await.expect("the mark is at the end of the file");
    segment_len()
}

#[tokio::test]
async fn sync_mark_catches_up_when_the_log_is_idle() {
    let dir = temp_directory::temp_dir();
    let eager_mark_options = || moim_raft::disk::log::WalOptions {
        mark_every: Duration::from_millis(5),
        ahead_bytes: 0, // Without preallocation, the file ends where the log does.
        ..options(LARGE_SEGMENT_BYTES)
    };
    let mut rig = LogTestRig::new(Log::open(dir.path(), eager_mark_options()).unwrap());
    rig.append(1, 0..3).await;
    let len_before_commit = wait_for_mark_beyond(dir.path(), 0).await;

    // A *commit point* records how far the log is committed, and is written with the next group or when the mark moves.
    // No group follows here, so saving the commit point must wake the idle log and make it move the mark.
    rig.log.save_committed(Some(log_test_rig::log_id(1, 2))).await.unwrap();
    wait_for_mark_beyond(dir.path(), len_before_commit).await;

    let killed = temp_directory::temp_dir();
    copy_directory(dir.path(), &killed.path().join("copy")).unwrap();
    let mut reopened = Log::open(&killed.path().join("copy"), eager_mark_options()).unwrap();
    assert_eq!(reopened.read_committed().await.unwrap(), Some(log_test_rig::log_id(1, 2)));
}
