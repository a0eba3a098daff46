//! Hands a data directory over to the node's user. `restore` and `node recover` are often run as root, but the node
//! runs as a service user and must be able to read what they wrote.

use std::{fs, io, os::unix::fs::lchown, path::Path};

use moim_raft::{
    disk::{folder_marker, identity},
    internal::{Owner, intended_owner},
};

use crate::cli::CliError;

/// Gives the directory, its contents and the marker file beside it to their [`intended_owner`]. Does nothing unless
/// this process is root and the directory contains a node. If root also owns the parent directory, systemd sets the
/// owner at the first start.
pub fn chown_data_directory(data: &Path) -> Result<(), CliError> {
    if !rustix::process::geteuid().is_root() || !data.join(identity::IDENTITY_FILE).exists() {
        return Ok(());
    }
    let Some(owner) = intended_owner(data) else { return Ok(()) };
    let marker = folder_marker::path(data);
    let mut paths = [data, &marker].into_iter().filter(|path| path.exists());
    paths.try_for_each(|path| chown_recursive(path, owner)).map_err(|error| {
        let data = data.display();
        let marker = marker.display();
        CliError::failed(format!("cannot give {data} to the user of the node ({error}): chown it and {marker}"))
    })
}

fn chown_recursive(path: &Path, owner: Owner) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() {
        for inner in fs::read_dir(path)? {
            chown_recursive(&inner?.path(), owner)?;
        }
    }
    lchown(path, Some(owner.user), Some(owner.group))
}
