//! Polls files that people edit. [`FileWatcher::run`] reloads them when they change, while
//! [`FileWatcher::report_each_poll`] leaves that decision to its caller.
//!
//! Contents are compared rather than modification times, because a mounted secret changes behind a symbolic link.

use std::{fmt, future::pending, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    task::spawn_blocking,
    time::sleep,
};

use super::deletion::DeletionDetector;

/// A file's content, or why it cannot be [read](super::read).
pub type FileReadResult = Result<Vec<u8>, String>;

/// Files that are reloaded together, and their last contents.
#[derive(Clone, Default)]
pub struct FileWatcher {
    files: Vec<PathBuf>,
    contents: Vec<FileReadResult>,
    /// One per file.
    deletions: Vec<DeletionDetector>,
    interval: Duration,
    /// What to call the files when logging a SIGHUP. `None` if the watcher ignores that signal.
    sighup_subject: Option<&'static str>,
    /// Why the last reload failed.
    error: Option<String>,
    /// Takes the value of `error` when that is logged, so that a file that stays broken is reported once. Clones share
    /// it, and return it from [`FileWatcher::reload_error`].
    logged_error: Arc<Mutex<Option<String>>>,
}

#[derive(Clone, Copy, PartialEq)]
enum PollTrigger {
    Timer,
    Sighup,
}

// `logged_error` is only ever replaced whole, so a panic cannot leave it half updated.
impl std::panic::UnwindSafe for FileWatcher {}
impl std::panic::RefUnwindSafe for FileWatcher {}

impl FileWatcher {
    /// Reads the files. The caller should load these [`contents`](Self::contents), so that no later change is missed.
    pub fn open(files: Vec<PathBuf>, interval: Duration) -> Self {
        let mut deletions = vec![DeletionDetector::default(); files.len()];
        Self { contents: read_all_files(&files, &mut deletions), files, deletions, interval, ..Self::default() }
    }

    /// Also polls immediately on SIGHUP. `subject` names the files in the log.
    pub fn with_sighup(self, subject: &'static str) -> Self {
        Self { sighup_subject: Some(subject), ..self }
    }

    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// The contents of the files, in the same order.
    pub fn contents(&self) -> &[FileReadResult] {
        &self.contents
    }

    /// Why the files cannot be used now. [`run`](Self::run) consumes the watcher, so call this on an earlier clone.
    pub fn reload_error(&self) -> Option<String> {
        self.logged_error.lock().clone()
    }

    /// True if the file at `index` is missing but its directory exists. A missing directory is a fault, not a deletion.
    pub fn is_deleted(&self, index: usize) -> bool {
        self.deletions[index].is_deleted
    }

    /// Calls `reload` with the contents of all files whenever one of them changes. Never returns.
    ///
    /// Each error from `reload` is passed to `warn` once, so that it is logged under the caller's module.
    pub async fn run(self, mut reload: impl FnMut(&[FileReadResult]) -> Result<(), String>, warn: fn(&str)) {
        self.poll_forever(|watcher, contents, trigger| {
            let is_unchanged_and_valid = contents == watcher.contents && watcher.error.is_none();
            if trigger == PollTrigger::Sighup
                && is_unchanged_and_valid
                && let Some(subject) = watcher.sighup_subject
            {
                tracing::info!("SIGHUP: {subject} is the same as before");
            }
            if let Some(error) = watcher.reload_if_changed(contents, trigger, &mut reload) {
                warn(&error);
            }
        })
        .await;
    }

    /// Calls `on_poll` after every poll, even if nothing changed, so that it can debounce a deletion. Never returns.
    pub async fn report_each_poll(self, mut on_poll: impl FnMut(&Self)) {
        self.poll_forever(|watcher, contents, _trigger| {
            watcher.contents = contents;
            on_poll(watcher);
        })
        .await;
    }

    async fn poll_forever(mut self, mut on_poll: impl FnMut(&mut Self, Vec<FileReadResult>, PollTrigger)) {
        if self.files.is_empty() {
            return pending().await;
        }
        let mut sighup = self.sighup_subject.and_then(listen_for_sighup);
        loop {
            let trigger = tokio::select! {
                Some(()) = async { sighup.as_mut()?.recv().await } => PollTrigger::Sighup,
                () = sleep(self.interval) => PollTrigger::Timer,
            };
            // Read on a blocking thread, because a file system may hang.
            let files = self.files.clone();
            let mut deletions = self.deletions.clone();
            let read = spawn_blocking(move || (read_all_files(&files, &mut deletions), deletions));
            let Ok((contents, deletions)) = read.await else { continue };
            self.deletions = deletions;
            on_poll(&mut self, contents, trigger);
        }
    }

    /// Returns an error if it should be logged now.
    fn reload_if_changed(
        &mut self,
        contents: Vec<FileReadResult>,
        trigger: PollTrigger,
        reload: impl FnOnce(&[FileReadResult]) -> Result<(), String>,
    ) -> Option<String> {
        if contents != self.contents {
            self.error = reload(&contents).err();
            self.contents = contents;
            // The operator may have replaced a certificate, but not yet its key. Leave the error to the next poll,
            // which logs it if the contents are still the same.
            let may_be_half_replaced = self.files.len() > 1 && trigger == PollTrigger::Timer;
            if self.error.is_some() && may_be_half_replaced {
                return None;
            }
        }
        let previously_logged = std::mem::replace(&mut *self.logged_error.lock(), self.error.clone());
        if self.error == previously_logged { None } else { self.error.clone() }
    }
}

impl fmt::Debug for FileWatcher {
    /// Omits the contents, because they are secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FileWatcher").field(&self.files).finish()
    }
}

fn read_all_files(files: &[PathBuf], deletions: &mut [DeletionDetector]) -> Vec<FileReadResult> {
    let read = |(file, deletion): (&PathBuf, &mut DeletionDetector)| {
        let content = super::read(file);
        deletion.observe(file, content.is_ok());
        if deletion.has_found_stale_mount() {
            tracing::warn!(
                "{} was replaced or deleted, but its mount still shows the old content, which stays in use. Mount its \
                 directory instead of the file, and restart this node",
                file.display()
            );
        }
        content
    };
    files.iter().zip(deletions).map(read).collect()
}

fn listen_for_sighup(subject: &str) -> Option<Signal> {
    let warn =
        |e: &_| tracing::warn!("SIGHUP cannot be received, so {subject} is only reloaded every few seconds: {e}");
    signal(SignalKind::hangup()).inspect_err(warn).ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::sync::mpsc;

    use super::{
        PollTrigger::{Sighup, Timer},
        *,
    };

    #[derive(Debug, PartialEq)]
    struct PollOutcome {
        is_reloaded: bool,
        logged: Option<String>,
    }

    /// Simulates a poll that reads one text from each file. The reload succeeds if all texts are "a" or all are "b",
    /// and otherwise fails with their concatenation as the error.
    fn poll(watcher: &mut FileWatcher, texts: &[&str], trigger: PollTrigger) -> PollOutcome {
        let mut is_reloaded = false;
        let contents = texts.iter().map(|text| Ok((*text).into())).collect();
        let logged = watcher.reload_if_changed(contents, trigger, |_| {
            is_reloaded = true;
            let is_valid = ["a", "b"].iter().any(|valid| texts.iter().all(|text| text == valid));
            if is_valid { Ok(()) } else { Err(texts.concat()) }
        });
        PollOutcome { is_reloaded, logged }
    }

    fn watcher_of_files_containing_a(count: usize) -> FileWatcher {
        FileWatcher { files: vec![PathBuf::new(); count], contents: vec![Ok("a".into()); count], ..Default::default() }
    }

    #[test]
    fn a_file_is_reloaded_when_it_changes_and_each_error_is_logged_once() {
        let mut watcher = watcher_of_files_containing_a(1);
        let mut poll_reading = |text: &str| poll(&mut watcher, &[text], Timer);
        let unchanged = PollOutcome { is_reloaded: false, logged: None };
        let broken = PollOutcome { is_reloaded: true, logged: Some("x".to_owned()) };
        assert_eq!(poll_reading("a"), unchanged);
        assert_eq!(poll_reading("x"), broken);
        assert_eq!(poll_reading("x"), unchanged);
        assert_eq!(poll_reading("b"), PollOutcome { is_reloaded: true, logged: None });
        assert_eq!(poll_reading("b"), unchanged);
        assert_eq!(poll_reading("x"), broken, "the same error is logged again after a repair");
    }

    #[test]
    fn an_error_of_several_files_is_debounced_except_on_sighup() {
        let mut watcher = watcher_of_files_containing_a(2);
        assert_eq!(poll(&mut watcher, &["b", "a"], Timer).logged, None, "the second file may follow");
        assert_eq!(poll(&mut watcher, &["b", "b"], Timer).logged, None, "it has followed");
        assert_eq!(poll(&mut watcher, &["a", "b"], Timer).logged, None);
        assert_eq!(poll(&mut watcher, &["a", "b"], Timer).logged.as_deref(), Some("ab"), "it has not followed");
        assert_eq!(poll(&mut watcher, &["a", "b"], Timer).logged, None, "it is logged once");
        assert_eq!(poll(&mut watcher, &["b", "a"], Sighup).logged.as_deref(), Some("ba"));
    }

    #[tokio::test]
    async fn a_change_before_the_watcher_runs_is_not_missed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        fs::write(&file, "old").unwrap();
        let watcher = FileWatcher::open(vec![file.clone()], Duration::from_millis(1));
        assert_eq!(watcher.contents(), [Ok("old".into())]);
        fs::write(&file, "new").unwrap();
        let (sender, mut reloads) = mpsc::unbounded_channel();
        let reload = |contents: &[FileReadResult]| sender.send(contents.to_vec()).map_err(|e| e.to_string());
        tokio::select! {
            () = watcher.run(reload, |error| panic!("{error}")) => panic!("the watcher never returns"),
            reloaded = tokio::time::timeout(Duration::from_secs(60), reloads.recv()) => {
                assert_eq!(reloaded, Ok(Some(vec![Ok("new".into())])));
            }
        }
    }
}
