//! Tests what an operator sees when a node's disk fills up or fails. The tests mount a small tmpfs, and use `strace` to
//! inject failures.
//!
//! By default, a node warns when its disk is 80 % full, and refuses messages at 90 %. It turns unready when not even
//! sessions fit, which on a disk this small is also at 90 %.

use std::{
    fs::{self, OpenOptions},
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use tempfile::TempDir;

use crate::harness::{TEST_WAIT_TIMEOUT, binary::becomes_true_within, ports};

const OVERFULL_PERCENT: u64 = 200;

struct SmallTmpfsDisk(TempDir);

impl SmallTmpfsDisk {
    fn mount() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"]).arg(dir.path()).output();
        assert!(mounted.as_ref().is_ok_and(|done| done.status.success()), "{mounted:?}");
        Self(dir)
    }

    /// Resizes a filler file until the disk is `percent` full. Meanwhile, usage stays between the old and the new
    /// level.
    fn fill_to_percent(&self, percent: u64) {
        let df = Command::new("df").args(["--output=used,size", "-k"]).arg(self.0.path()).output().unwrap();
        let text = String::from_utf8(df.stdout).unwrap();
        let numbers: Vec<u64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [used_kib, size_kib] = numbers[..] else { panic!("unexpected output of df: {text}") };
        let mut file = OpenOptions::new().create(true).append(true).open(self.filler_path()).unwrap();
        let current_len = file.metadata().unwrap().len();
        let used_by_others = (used_kib << 10) - current_len;
        let wanted_len = ((size_kib * percent / 100) << 10).saturating_sub(used_by_others);
        match wanted_len.checked_sub(current_len) {
            // A failed write just means that the disk is full.
            Some(more) => _ = file.write_all(&vec![1; more as usize]),
            None => file.set_len(wanted_len).unwrap(),
        }
    }

    fn filler_path(&self) -> PathBuf {
        self.0.path().join("filler")
    }

    fn remove_filler(&self) {
        fs::remove_file(self.filler_path()).unwrap();
    }
}

impl Drop for SmallTmpfsDisk {
    fn drop(&mut self) {
        _ = Command::new("umount").arg(self.0.path()).status();
    }
}

struct SmallDiskNode {
    child: Child,
    admin: SocketAddr,
}

fn spawn_node_process(program: &mut Command, data: &Path, admin: SocketAddr) -> Child {
    let any = "127.0.0.1:0";
    program
        .args(["serve", "--auth", "open", "--client", any, "--peer", any, "--log-filter", "error"])
        .args(["--admin", &admin.to_string()])
        .arg("--data")
        .arg(data)
        // Operators may have this set globally, and the reason must still be easy to find.
        .env("RUST_BACKTRACE", "1")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

impl SmallDiskNode {
    fn start(disk: &SmallTmpfsDisk) -> Self {
        let admin = ports::reserve_address();
        let child =
            spawn_node_process(&mut Command::new(env!("CARGO_BIN_EXE_moim")), &disk.0.path().join("data"), admin);
        Self { child, admin }
    }

    fn get_readiness(&self) -> Option<String> {
        self.get("/readyz")
    }

    fn get(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.admin).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        Some(response)
    }

    #[track_caller]
    fn wait_for_readiness(&mut self, wanted: &str) {
        self.wait_for_response("/readyz", wanted);
    }

    #[track_caller]
    fn wait_for_response(&mut self, path: &str, wanted: &str) {
        let began = Instant::now();
        let mut last = None;
        while began.elapsed() < TEST_WAIT_TIMEOUT {
            last = self.get(path);
            if last.as_ref().is_some_and(|response| response.contains(wanted)) {
                return;
            }
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("it has ended: {status}: {}", read_stderr(&mut self.child));
            }
            sleep(Duration::from_millis(100));
        }
        panic!("{wanted} does not come: {last:?}");
    }

    fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for SmallDiskNode {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

fn wait_for_exit_or_kill(child: &mut Child) -> ExitStatus {
    if !becomes_true_within(TEST_WAIT_TIMEOUT.as_secs(), || child.try_wait().unwrap().is_some()) {
        child.kill().unwrap();
    }
    child.wait().unwrap()
}

fn read_stderr(child: &mut Child) -> String {
    let mut text = String::new();
    child.stderr.take().unwrap().read_to_string(&mut text).unwrap();
    text
}

#[test]
#[ignore = "needs mount"]
fn full_disk_makes_a_node_unready_until_space_is_freed() {
    let disk = SmallTmpfsDisk::mount();
    let node = check_readiness_follows_disk_usage(&disk);
    check_restart_on_full_disk_releases_reserve(&disk, node);
    check_start_without_reserve_reports_lack_of_space(&disk);

    disk.remove_filler();
    let mut node = SmallDiskNode::start(&disk);
    node.wait_for_readiness("200 OK");
}

fn check_readiness_follows_disk_usage(disk: &SmallTmpfsDisk) -> SmallDiskNode {
    let mut node = SmallDiskNode::start(disk);
    node.wait_for_readiness("200 OK");

    disk.fill_to_percent(83);
    node.wait_for_response("/v1/cluster", "more than 80 % full (disk.warn): free up space");
    assert!(node.get_readiness().unwrap().contains("200 OK"), "it still takes clients");

    disk.fill_to_percent(94);
    node.wait_for_readiness("disk");
    assert!(node.get_readiness().unwrap().contains("503"));
    disk.remove_filler();
    node.wait_for_readiness("200 OK");
    node
}

/// The reserve is a file that a node deletes in order to start on a full disk.
fn check_restart_on_full_disk_releases_reserve(disk: &SmallTmpfsDisk, node: SmallDiskNode) {
    let reserve = disk.0.path().join("data/reserve");
    assert!(becomes_true_within(TEST_WAIT_TIMEOUT.as_secs(), || reserve.exists()), "no new reserve");
    node.kill();
    disk.fill_to_percent(OVERFULL_PERCENT);
    let mut node = SmallDiskNode::start(disk);
    // The reserve is a quarter of this small disk, so releasing it makes the node ready for now.
    node.wait_for_readiness("200 OK");
    assert!(!reserve.exists());
    disk.fill_to_percent(95);
    node.wait_for_readiness("disk");
    node.kill();
}

/// The node exits if it needs space to start, and waits otherwise.
fn check_start_without_reserve_reports_lack_of_space(disk: &SmallTmpfsDisk) {
    disk.remove_filler();
    disk.fill_to_percent(OVERFULL_PERCENT);
    let mut node = SmallDiskNode::start(disk);
    let mut response = String::new();
    let has_reacted = || {
        response = node.get("/readyz?verbose").unwrap_or_default();
        response.contains("free up space") || node.child.try_wait().unwrap().is_some()
    };
    assert!(becomes_true_within(TEST_WAIT_TIMEOUT.as_secs(), has_reacted), "{response}");
    if let Some(status) = node.child.try_wait().unwrap() {
        let why = read_stderr(&mut node.child);
        assert!(!status.success() && why.contains("No space left"), "{status}: {why}");
    }
    node.kill();
}

#[test]
#[ignore = "needs strace"]
fn a_failed_sync_ends_the_node_with_a_line_that_says_what_to_do() {
    let dir = tempfile::tempdir().unwrap();
    let mut strace = Command::new("strace");
    let fail_from_third_sync = "inject=fdatasync:error=EIO:when=3+";
    strace.args(["-f", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", fail_from_third_sync]);
    strace.arg(env!("CARGO_BIN_EXE_moim"));
    let mut child = spawn_node_process(&mut strace, &dir.path().join("data"), ports::reserve_address());
    let status = wait_for_exit_or_kill(&mut child);
    let why = read_stderr(&mut child);
    assert_eq!(status.code(), Some(1), "{why}");
    let lines: Vec<&str> = why.lines().collect();
    let [logged, last] = lines[..] else { panic!("{} lines: {why}", lines.len()) };
    assert!(logged.contains("ERROR moim_raft") && last.starts_with("moim: "), "logged, then printed at exit: {why}");
    for line in lines {
        assert!(line.contains("Input/output error") && line.contains("start this node again"), "{why}");
    }
}
