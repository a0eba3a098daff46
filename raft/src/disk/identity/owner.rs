//! Checks that a node starts as the user who owns its files.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{self, Path},
};

use rustix::process::geteuid;

use super::{IDENTITY_FILE, StoredIdentity};
use crate::{
    disk::folder_marker,
    error::{Error, Result},
    shell::shell_quote,
};

#[derive(Clone, Copy)]
pub struct Owner {
    pub user: u32,
    pub group: u32,
}

/// The user that a node in `dir` is meant to run as: the owner of the directory, or of its parent if the directory is
/// missing or belongs to root. `None` if root owns both.
pub fn intended_owner(dir: &Path) -> Option<Owner> {
    let dir = dir.canonicalize().or_else(|_| path::absolute(dir)).ok()?;
    let dir_and_parent = dir.ancestors().take(2);
    let metadata = dir_and_parent.filter_map(|path| path.metadata().ok()).find(|metadata| metadata.uid() != 0)?;
    Some(Owner { user: metadata.uid(), group: metadata.gid() })
}

/// Refuses to start if this user cannot read the node's files, or is root and would create files that their owner
/// cannot read.
pub(crate) fn check_owner(dir: &Path) -> Result<()> {
    let marker = folder_marker::path(dir);
    let identity = dir.join(IDENTITY_FILE);
    let quote = |path: &Path| shell_quote(&path.to_string_lossy());
    let chown = |uid| format!("chown -R {} {} {}", user_name(uid), quote(dir), quote(&marker));
    let own_uid = geteuid().as_raw();
    let other_owner = |path: &Path| Some(path.metadata().ok()?.uid()).filter(|uid| *uid != own_uid);

    for path in [dir, &marker, &identity] {
        if let Some(owner) = other_owner(path)
            && File::open(path).is_err_and(|e| e.kind() == io::ErrorKind::PermissionDenied)
        {
            return Err(Error::refused(format!(
                "cannot read {}, which belongs to user {}. Start the node as that user, or run as root: {}",
                path.display(),
                user_name(owner),
                chown(own_uid)
            )));
        }
    }
    if !geteuid().is_root() {
        return Ok(());
    }
    // Before the first start, nothing tells whether the node will always run as root, so that case only warns.
    let has_run =
        StoredIdentity::read_from(dir).is_ok_and(|stored| stored.is_some_and(|stored| stored.incarnation > 0));
    if !has_run {
        if let Some(Owner { user, .. }) = intended_owner(dir) {
            let name = user_name(user);
            tracing::warn!("this node runs as root. To start it as user {name} later, first run: {}", chown(user));
        }
    } else if let Some(owner) = other_owner(&identity)
        && owner_of_new_files(dir).is_ok_and(|uid| uid != owner)
    {
        return Err(Error::refused(format!(
            "the node in {} belongs to user {}, who could not read the files that root writes. Start it as that user, or, to \
             always run it as root: {}",
            dir.display(),
            user_name(owner),
            chown(own_uid)
        )));
    }
    Ok(())
}

/// Finds out by creating a file, because some network file systems give every file the same owner, whoever creates it.
fn owner_of_new_files(dir: &Path) -> io::Result<u32> {
    let probe = dir.join(format!(".owner-{}", std::process::id()));
    let file = File::create_new(&probe)?;
    let metadata = file.metadata();
    fs::remove_file(probe)?;
    Ok(metadata?.uid())
}

/// The name of a local user, or the uid if it has none.
fn user_name(uid: u32) -> String {
    let uid = uid.to_string();
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    // Each line is `name:password:uid:…`.
    let line = users.lines().find(|line| line.split(':').nth(2) == Some(&uid));
    line.and_then(|line| line.split(':').next()).map_or(uid, str::to_owned)
}
