//! Owner of a data directory. `restore` and `node recover` are often run as root. The node runs as a user of its own, and must be able to
//! use what they wrote. If the parent directory is root's too, systemd sets the owner at the node's first start.

use std::{fs, io, os::unix::fs::lchown, path::Path};

use moim_raft::{
    disk::{folder_marker, identity},
    internal::{Owner, intended_owner},
};

use crate::cli::CliError;

/// Changes the owner of a node's directory, its contents and its marker to the owner of the directory, or of its parent if
/// the directory is root's. Changes nothing if this process is not root, or there is no node in the directory.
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
