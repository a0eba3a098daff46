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
    check_files_readable(dir)?;
    if !geteuid().is_root() {
        return Ok(());
    }
    let has_run =
        StoredIdentity::read_from(dir).is_ok_and(|stored| stored.is_some_and(|stored| stored.incarnation > 0));
    if has_run {
        return check_root_keeps_files_readable(dir);
    }
    // Before the first start, nothing tells whether the node will always run as root, so only warn.
    if let Some(Owner { user, .. }) = intended_owner(dir) {
        let name = user_name(user);
        tracing::warn!(
            "this node runs as root. To start it as user {name} later, first run: {}",
            chown_command(dir, user)
        );
    }
    Ok(())
}

fn check_files_readable(dir: &Path) -> Result<()> {
    let marker = folder_marker::path(dir);
    let identity = dir.join(IDENTITY_FILE);
    for path in [dir, &marker, &identity] {
        if let Some(owner) = owner_if_other_user(path)
            && File::open(path).is_err_and(|e| e.kind() == io::ErrorKind::PermissionDenied)
        {
            return Err(Error::refused(format!(
                "cannot read {}, which belongs to user {}. Start the node as that user, or run as root: {}",
                path.display(),
                user_name(owner),
                chown_command(dir, geteuid().as_raw())
            )));
        }
    }
    Ok(())
}

fn check_root_keeps_files_readable(dir: &Path) -> Result<()> {
    if let Some(owner) = owner_if_other_user(&dir.join(IDENTITY_FILE))
        && owner_of_new_files(dir).is_ok_and(|uid| uid != owner)
    {
        return Err(Error::refused(format!(
            "the node in {} belongs to user {}, who could not read the files that root writes. Start it as that user, or, to \
             always run it as root: {}",
            dir.display(),
            user_name(owner),
            chown_command(dir, geteuid().as_raw())
        )));
    }
    Ok(())
}

fn owner_if_other_user(path: &Path) -> Option<u32> {
    let owner = path.metadata().ok()?.uid();
    (owner != geteuid().as_raw()).then_some(owner)
}

fn chown_command(dir: &Path, new_owner: u32) -> String {
    let quote = |path: &Path| shell_quote(&path.to_string_lossy());
    format!("chown -R {} {} {}", user_name(new_owner), quote(dir), quote(&folder_marker::path(dir)))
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
