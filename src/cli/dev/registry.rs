//! Lets other commands find the clusters of `moim dev` that run on this machine.
//!
//! `moim dev` writes its admin addresses into its temporary directory, and holds a lock on that file. The system releases the lock
//! however the process ends, so a directory that was left behind is never taken for a cluster.

use std::{
    env,
    fs::{self, DirEntry, File, TryLockError},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use crate::cli::shell_quote;

pub const DEV_DIRECTORY_PREFIX: &str = "moim-dev-";
const ADDRESSES_FILE: &str = "admin-addresses";

/// A cluster of `moim dev` that runs now.
pub struct RunningDevCluster {
    pub admin_addresses: Vec<String>,
    directory: PathBuf,
}

impl RunningDevCluster {
    /// The address by which a message names the cluster. It is enough for `--admin`.
    pub fn first_address(&self) -> &str {
        self.admin_addresses.first().map_or("", String::as_str)
    }

    /// The shell command that restarts the node `{name}`. `moim dev` starts each node again that has ended.
    pub fn restart_command(&self) -> String {
        format!("kill -TERM $(cat {}/{{name}}.pid)", shell_quote(&self.directory.to_string_lossy()))
    }
}

/// Registers a cluster for as long as it exists.
pub struct Registration(File);

impl Registration {
    pub fn new(directory: &Path, admin_addresses: &[String]) -> io::Result<Self> {
        let registration = Self(File::create(directory.join(ADDRESSES_FILE))?);
        registration.update(admin_addresses)?;
        registration.0.lock()?;
        Ok(registration)
    }

    /// Overwrites the addresses in place, because the lock belongs to the file. A reader never finds it empty.
    pub fn update(&self, admin_addresses: &[String]) -> io::Result<()> {
        let text = admin_addresses.join("\n");
        self.0.write_all_at(text.as_bytes(), 0)?;
        self.0.set_len(text.len() as u64)
    }
}

/// The clusters of this user, in the order of their ports.
pub fn running_dev_clusters() -> Vec<RunningDevCluster> {
    let entries = fs::read_dir(env::temp_dir()).into_iter().flatten().flatten();
    let mut clusters: Vec<_> = entries.filter(is_own_dev_directory).filter_map(|entry| read(entry.path())).collect();
    clusters.sort_by(|a, b| a.admin_addresses.cmp(&b.admin_addresses));
    clusters
}

/// Checks the name and the owner. Every user can make a directory here, and its files name the processes that get a signal.
fn is_own_dev_directory(entry: &DirEntry) -> bool {
    let is_own = |metadata: fs::Metadata| metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw();
    entry.file_name().to_string_lossy().starts_with(DEV_DIRECTORY_PREFIX) && entry.metadata().is_ok_and(is_own)
}

fn read(directory: PathBuf) -> Option<RunningDevCluster> {
    let file = File::open(directory.join(ADDRESSES_FILE)).ok()?;
    if !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return None;
    }
    let admin_addresses = io::read_to_string(file).ok()?.lines().map(str::to_owned).collect();
    Some(RunningDevCluster { admin_addresses, directory })
}
