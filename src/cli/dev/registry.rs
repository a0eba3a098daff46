//! Lets other commands find the `moim dev` clusters running on this machine.
//!
//! `moim dev` writes its admin addresses to a file in its temporary directory and keeps that file locked. The system
//! releases the lock however the process exits, so a leftover directory is never mistaken for a running cluster.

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

pub struct RunningDevCluster {
    pub admin_addresses: Vec<String>,
    directory: PathBuf,
}

impl RunningDevCluster {
    /// The address that identifies the cluster in messages. It is sufficient for `--admin`.
    pub fn first_address(&self) -> &str {
        self.admin_addresses.first().map_or("", String::as_str)
    }

    /// Returns a shell command that stops the node `{name}`, which `moim dev` then starts again.
    pub fn restart_command(&self) -> String {
        format!("kill -TERM $(cat {}/{{name}}.pid)", shell_quote(&self.directory.to_string_lossy()))
    }
}

/// Keeps a cluster registered until dropped.
pub struct Registration(File);

impl Registration {
    pub fn new(directory: &Path, admin_addresses: &[String]) -> io::Result<Self> {
        let registration = Self(File::create(directory.join(ADDRESSES_FILE))?);
        registration.update(admin_addresses)?;
        registration.0.lock()?;
        Ok(registration)
    }

    /// Overwrites the addresses in place, because replacing the file would lose the lock. Readers never see it empty.
    pub fn update(&self, admin_addresses: &[String]) -> io::Result<()> {
        let text = admin_addresses.join("\n");
        self.0.write_all_at(text.as_bytes(), 0)?;
        self.0.set_len(text.len() as u64)
    }
}

/// Returns the current user's clusters, ordered by port.
pub fn running_dev_clusters() -> Vec<RunningDevCluster> {
    let entries = fs::read_dir(env::temp_dir()).into_iter().flatten().flatten();
    let mut clusters: Vec<_> =
        entries.filter(is_own_dev_directory).filter_map(|entry| read_if_running(entry.path())).collect();
    clusters.sort_by(|a, b| a.admin_addresses.cmp(&b.admin_addresses));
    clusters
}

/// Checks the owner as well as the name, because any user can create a directory here and its pid files decide which
/// processes are signalled.
fn is_own_dev_directory(entry: &DirEntry) -> bool {
    let is_own = |metadata: fs::Metadata| metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw();
    entry.file_name().to_string_lossy().starts_with(DEV_DIRECTORY_PREFIX) && entry.metadata().is_ok_and(is_own)
}

fn read_if_running(directory: PathBuf) -> Option<RunningDevCluster> {
    let file = File::open(directory.join(ADDRESSES_FILE)).ok()?;
    let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    if !is_running {
        return None;
    }
    let admin_addresses = io::read_to_string(file).ok()?.lines().map(str::to_owned).collect();
    Some(RunningDevCluster { admin_addresses, directory })
}
