//! Watches an app's source files by polling, which also works in containers and on network file systems.

use std::{
    collections::BTreeMap,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use tokio::{task::block_in_place, time::sleep};

const SOURCE_POLL_INTERVAL: Duration = Duration::from_millis(150);
/// JSON is excluded, because apps write their data to such files.
const SOURCE_EXTENSIONS: [&str; 10] = ["js", "mjs", "cjs", "jsx", "ts", "mts", "cts", "tsx", "html", "css"];

type ModificationTimes = BTreeMap<PathBuf, SystemTime>;

pub struct SourceWatcher {
    directory: PathBuf,
    times: ModificationTimes,
    /// A hash of the contents. Comparing only times would endlessly redeploy an app that compiles itself on startup.
    digest: u64,
    /// True if the times have changed since `digest` was computed.
    is_dirty: bool,
}

impl SourceWatcher {
    pub fn new(directory: &Path) -> Self {
        let times = scan_sources(directory);
        Self { directory: directory.to_owned(), digest: digest_contents(&times), times, is_dirty: false }
    }

    /// Waits for a change, debounced because an editor may save in several steps. Cancel safe.
    pub async fn changed(&mut self) {
        while !block_in_place(|| self.poll()) {
            sleep(SOURCE_POLL_INTERVAL).await;
        }
    }

    /// True if the files have settled since the previous poll, and their contents differ from before.
    fn poll(&mut self) -> bool {
        let times = scan_sources(&self.directory);
        if times != self.times {
            self.times = times;
            self.is_dirty = true;
            return false;
        }
        if !self.is_dirty {
            return false;
        }
        self.is_dirty = false;
        let digest = digest_contents(&self.times);
        let has_changed = digest != self.digest;
        self.digest = digest;
        has_changed
    }
}

/// Skips `node_modules`, hidden files, links to directories, and anything unreadable.
fn scan_sources(directory: &Path) -> ModificationTimes {
    let mut times = ModificationTimes::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        let Ok(entries) = fs::read_dir(directory) else { continue };
        for entry in entries.filter_map(Result::ok) {
            let name = entry.file_name();
            let path = entry.path();
            if name == "node_modules" || name.as_encoded_bytes().starts_with(b".") {
                continue;
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(path);
            } else if has_source_extension(&path)
                && let Ok(time) = path.metadata().and_then(|metadata| metadata.modified())
            {
                times.insert(path, time);
            }
        }
    }
    times
}

fn has_source_extension(path: &Path) -> bool {
    path.extension().is_some_and(|extension| SOURCE_EXTENSIONS.iter().any(|source| extension == *source))
}

fn digest_contents(files: &ModificationTimes) -> u64 {
    let mut hasher = DefaultHasher::new();
    files.keys().for_each(|path| (path, fs::read(path).ok()).hash(&mut hasher));
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_content_of_a_source_file_is_a_change() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut watcher = SourceWatcher::new(directory.path());
        let mut time = SystemTime::UNIX_EPOCH;
        for (name, content, is_change) in [
            ("src/a.js", "1", true),
            ("src/a.js", "1", false),
            ("src/a.js", "2", true),
            ("data.json", "1", false),
            ("node_modules/a.js", "1", false),
            (".cache/a.js", "1", false),
        ] {
            let file = directory.path().join(name);
            fs::create_dir_all(file.parent().expect("a directory"))
                .and_then(|()| fs::write(&file, content))
                .expect("written");
            time += Duration::from_secs(1);
            fs::File::open(file).and_then(|file| file.set_modified(time)).expect("dated");

            // The first poll sees the new time, and the second compares the contents.
            assert_eq!(
                [watcher.poll(), watcher.poll(), watcher.poll()],
                [false, is_change, false],
                "{name}: {content}"
            );
        }
    }
}
