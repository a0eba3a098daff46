//! The *marker* is a file beside a data directory. It reveals when the directory was lost or replaced by an older copy.
//!
//! The file is text: one line for the cluster id, and one for each node that has run in the directory, newest last.
//!
//! ```text
//! abcdefghijklmnop
//! node 00c0ffee00c0ffee incarnation 7 applied 4711
//! ```
//!
//! Invariants:
//!
//! * The marker is never ahead of the directory, because an incarnation or applied index is recorded only after the
//!   directory has synced it. A directory that is behind its marker must therefore be an older copy.
//! * A node refuses to start on an older copy, because its vote could form a majority that lacks acknowledged commands.
//! * A directory without a marker starts, whether it was copied to another path or an operator deleted the marker.
//! * A node that a restore or recovery has replaced is *fenced*: it gets the highest incarnation, so no copy of it
//!   starts.
//!
//! Old markers have only the first line. Unknown lines and trailing words are ignored.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rustix::fs::{Access, access};
use tokio::{sync::watch, time::sleep};

use super::{identity::ClusterId, log::Log};
use crate::{
    disk,
    error::{Error, Result},
    raft::NodeId,
};

/// Each replacement of a lost directory adds a node's line. Only the newest lines are kept.
const FOLDER_MARKER_NODES_MAX: usize = 8;
const FENCED_INCARNATION: u64 = u64::MAX;
/// A copy of the directory that lags by less than this goes undetected.
const MARKER_UPDATE_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of one node that its directory has synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MarkerNodeProgress {
    node: NodeId,
    incarnation: u64,
    applied: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct FolderMarkerContents {
    cluster: ClusterId,
    nodes: Vec<MarkerNodeProgress>,
}

/// The marker of one data directory. The process that holds the directory's lock also owns the marker.
#[derive(Debug)]
pub struct FolderMarker {
    path: PathBuf,
    /// `None` if there is no file. The lock is held during writes.
    contents: Mutex<Option<FolderMarkerContents>>,
}

impl FolderMarker {
    /// Opens the marker of `dir`, which must end in a name rather than `.` or `..`.
    pub fn open(dir: &Path) -> Result<Self> {
        let path = path(dir);
        match fs::read(&path) {
            Ok(bytes) => Ok(Self {
                path,
                contents: Mutex::new(Some(FolderMarkerContents::parse(&String::from_utf8_lossy(&bytes)))),
            }),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Self { path, contents: Mutex::new(None) }),
            Err(e) => Err(disk::fatal_io_error("read", &path, &e)),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.contents.lock().as_ref().map(|contents| contents.cluster.clone())
    }

    /// Durably records that the directory belongs to `cluster`.
    pub fn set_cluster(&self, cluster: &str) -> Result<()> {
        let mut current = self.contents.lock();
        if current.as_ref().is_some_and(|contents| contents.cluster == cluster) {
            return Ok(());
        }
        self.write(&mut current, FolderMarkerContents { cluster: cluster.to_owned(), nodes: Vec::new() })
    }

    /// Switches the marker to `cluster`, and fences the `replaced` node and all recorded nodes. Idempotent.
    pub(crate) fn fence_old_nodes(&self, replaced: Option<NodeId>, cluster: &str) -> Result<()> {
        let mut current = self.contents.lock();
        if current.as_ref().is_some_and(|contents| contents.cluster == cluster) {
            return Ok(());
        }
        let recorded = current.iter().flat_map(|contents| &contents.nodes).map(|progress| progress.node);
        let earlier_nodes = recorded.filter(|node| Some(*node) != replaced);
        let fenced = |node| MarkerNodeProgress { node, incarnation: FENCED_INCARNATION, applied: 0 };
        let nodes = earlier_nodes.chain(replaced).map(fenced).collect();
        self.write(&mut current, FolderMarkerContents { cluster: cluster.to_owned(), nodes })
    }

    /// The directory must already have synced `incarnation`.
    pub fn record_incarnation_start(&self, node: NodeId, incarnation: u64) -> Result<()> {
        self.update_node(node, |progress| progress.incarnation = progress.incarnation.max(incarnation))
    }

    /// The directory must already have synced the log up to `applied`.
    pub fn record_applied(&self, node: NodeId, applied: u64) -> Result<()> {
        self.update_node(node, |progress| progress.applied = progress.applied.max(applied))
    }

    /// Periodically records the applied index. Never returns.
    pub(crate) async fn run_applied_index_updates(
        self: Arc<Self>,
        node: NodeId,
        applied: watch::Receiver<u64>,
        log: Log,
    ) {
        let mut has_last_update_failed = false;
        loop {
            sleep(MARKER_UPDATE_INTERVAL).await;
            let applied = *applied.borrow();
            // An entry that other nodes have committed can be applied before it reaches this node's disk.
            if !log.is_stored(applied) {
                continue;
            }
            let marker = Arc::clone(&self);
            let recorded = tokio::task::spawn_blocking(move || marker.record_applied(node, applied)).await;
            let recorded = recorded.unwrap_or_else(|e| Err(Error::fatal(e)));
            if let Err(e) = &recorded
                && !has_last_update_failed
            {
                warn_marker_not_updated(e);
            }
            has_last_update_failed = recorded.is_err();
        }
    }

    /// Refuses the directory as an older copy if it was started less often than the marker has recorded.
    pub fn check_incarnation(&self, dir: &Path, node: NodeId, incarnation: u64) -> Result<()> {
        match self.progress_of(node).incarnation {
            FENCED_INCARNATION => Err(Error::refused(format!(
                "the data directory {} is a copy of an abandoned node: its data was moved to cluster {}, by \"moim \
                 node recover\" or \"moim restore\". Starting it would create two live clusters. Move this directory \
                 aside, and start with the one that was here or with an empty one",
                dir.display(),
                self.cluster().unwrap_or_default()
            ))),
            recorded if incarnation < recorded => Err(self
                .older_copy_error(dir, format_args!("it was started {incarnation} times, the node {recorded} times"))),
            _ => Ok(()),
        }
    }

    /// Refuses the directory as an older copy if its log ends before the index that the marker records as applied.
    pub fn check_applied(&self, dir: &Path, node: NodeId, log_end: u64) -> Result<()> {
        let applied = self.progress_of(node).applied;
        if log_end >= applied {
            return Ok(());
        }
        Err(self.older_copy_error(dir, format_args!("its log ends at {log_end}, the node had applied {applied}")))
    }

    fn older_copy_error(&self, dir: &Path, what: fmt::Arguments<'_>) -> Error {
        Error::refused(format!(
            "the data directory {} is older than what this node last ran with ({what}): it lacks the node's later \
             votes and acknowledged writes. If the newer one is not merely unmounted, move this one aside, start with \
             an empty one, and let the new node replace the old one (\"moim node replace\"); or, if you know that \
             nothing is missing, delete {}",
            dir.display(),
            self.path.display()
        ))
    }

    fn progress_of(&self, node: NodeId) -> MarkerNodeProgress {
        self.contents.lock().as_ref().map(|contents| contents.progress_of(node)).unwrap_or_default()
    }

    /// Updates a node's line. Does nothing before there is a cluster, because nothing relies on the directory yet.
    fn update_node(&self, node: NodeId, change: impl FnOnce(&mut MarkerNodeProgress)) -> Result<()> {
        let mut current = self.contents.lock();
        let Some(mut contents) = current.clone() else { return Ok(()) };
        let before = contents.progress_of(node);
        let mut progress = before;
        change(&mut progress);
        if progress == before {
            return Ok(());
        }
        contents.nodes.retain(|other| other.node != node);
        contents.nodes.push(progress);
        let excess = contents.nodes.len().saturating_sub(FOLDER_MARKER_NODES_MAX);
        contents.nodes.drain(..excess);
        self.write(&mut current, contents)
    }

    fn write(&self, current: &mut Option<FolderMarkerContents>, contents: FolderMarkerContents) -> Result<()> {
        disk::write_atomically(&self.path, contents.to_string().as_bytes())?;
        *current = Some(contents);
        Ok(())
    }
}

/// Refuses a data directory if no marker can be created beside it, so that the node fails before it joins a cluster.
pub(crate) fn check_folder_marker_writable(dir: &Path) -> Result<()> {
    let marker = path(dir);
    if marker.exists() {
        return Ok(());
    }
    // Missing directories will be created, so check the nearest existing one.
    let mut ancestors =
        marker.ancestors().skip(1).map(|path| if path == Path::new("") { Path::new(".") } else { path });
    let Some(ancestor) = ancestors.find(|path| path.exists()) else { return Ok(()) };
    let may_write = |directory: &Path| access(directory, Access::WRITE_OK | Access::EXEC_OK);
    may_write(ancestor).map_err(|e| {
        // If `dir` itself is writable, the user can put both the data directory and its marker inside it.
        let example = match may_write(dir) {
            Ok(()) => format!(", such as --data {}", dir.join("n1").display()),
            Err(_) => " (--data)".to_owned(),
        };
        Error::refused(format!(
            "{} is not writable by this user ({}), but the data directory {} needs the marker file {} next to it, to \
             tell a wiped disk from a new node: choose a directory inside one that this user owns{example}",
            ancestor.display(),
            io::Error::from(e),
            dir.display(),
            marker.display(),
        ))
    })
}

/// This is only a warning, because a lagging marker detects fewer old copies but breaks no guarantee.
pub(crate) fn warn_marker_not_updated(error: &Error) {
    tracing::warn!("moim cannot detect if an old copy of the data directory is used: {}", error.why());
}

/// The marker's path, `<data>.cluster`. It is outside the directory so that it survives the directory's loss.
pub fn path(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(".cluster");
    dir.with_file_name(name)
}

impl FolderMarkerContents {
    fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        let cluster = lines.next().unwrap_or_default().trim().to_owned();
        Self { cluster, nodes: lines.filter_map(MarkerNodeProgress::parse).collect() }
    }

    fn progress_of(&self, node: NodeId) -> MarkerNodeProgress {
        self.nodes
            .iter()
            .find(|progress| progress.node == node)
            .copied()
            .unwrap_or(MarkerNodeProgress { node, ..MarkerNodeProgress::default() })
    }
}

impl MarkerNodeProgress {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let mut value_of = |label: &str| if words.next()? == label { words.next() } else { None };
        let node = NodeId::from_str_radix(value_of("node")?, 16).ok()?;
        let incarnation = value_of("incarnation")?.parse().ok()?;
        Some(Self { node, incarnation, applied: value_of("applied")?.parse().ok()? })
    }
}

impl fmt::Display for FolderMarkerContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.cluster)?;
        for MarkerNodeProgress { node, incarnation, applied } in &self.nodes {
            writeln!(f, "node {node:016x} incarnation {incarnation} applied {applied}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_progress_is_read_back_and_never_decreases() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("n1");
        let marker = FolderMarker::open(&dir).unwrap();
        marker.record_incarnation_start(7, 1).unwrap();
        assert_eq!((marker.cluster(), marker.path().exists()), (None, false), "nothing relies on it yet");

        marker.set_cluster("abc").unwrap();
        marker.record_incarnation_start(7, 3).unwrap();
        marker.record_incarnation_start(7, 2).unwrap();
        marker.record_applied(7, 40).unwrap();
        marker.record_applied(7, 30).unwrap();
        marker.record_incarnation_start(8, 1).unwrap();

        let marker = FolderMarker::open(&dir).unwrap();
        marker.set_cluster("abc").unwrap();
        assert_eq!(marker.progress_of(7), MarkerNodeProgress { node: 7, incarnation: 3, applied: 40 });
        assert_eq!(marker.progress_of(8), MarkerNodeProgress { node: 8, incarnation: 1, applied: 0 });
        assert!(marker.check_incarnation(&dir, 7, 3).is_ok() && marker.check_applied(&dir, 7, 40).is_ok());
        assert!(marker.check_incarnation(&dir, 7, 4).is_ok(), "the marker may lag behind");
        assert!(marker.check_applied(&dir, 9, 0).is_ok(), "node 9 is not recorded");
        let why = marker.check_incarnation(&dir, 7, 2).unwrap_err().to_string();
        assert!(why.contains("it was started 2 times, the node 3 times") && why.contains("n1.cluster"), "{why}");
        let why = marker.check_applied(&dir, 7, 39).unwrap_err().to_string();
        assert!(why.contains("its log ends at 39, the node had applied 40"), "{why}");
    }

    #[test]
    fn first_and_later_marker_formats_are_readable() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("n1");
        fs::write(path(&dir), "abc\n").unwrap();
        let marker = FolderMarker::open(&dir).unwrap();
        assert_eq!((marker.cluster().as_deref(), marker.progress_of(7).incarnation), (Some("abc"), 0));

        let with_unknown_line_and_words = "abc\ndisk 9\nnode 0000000000000007 incarnation 2 applied 3 mood 4\n";
        fs::write(path(&dir), with_unknown_line_and_words).unwrap();
        assert_eq!(
            FolderMarker::open(&dir).unwrap().progress_of(7),
            MarkerNodeProgress { node: 7, incarnation: 2, applied: 3 }
        );
    }

    #[test]
    fn the_folder_marker_keeps_only_the_newest_nodes() {
        let temp = tempfile::tempdir().unwrap();
        let marker = FolderMarker::open(&temp.path().join("n1")).unwrap();
        marker.set_cluster("abc").unwrap();
        (1..=20).for_each(|node| marker.record_incarnation_start(node, 1).unwrap());
        let marker = FolderMarker::open(&temp.path().join("n1")).unwrap();
        assert_eq!(marker.contents.lock().as_ref().unwrap().nodes.len(), FOLDER_MARKER_NODES_MAX);
        assert_eq!(marker.progress_of(20).incarnation, 1);
    }
}
