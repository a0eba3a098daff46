//! Records the highest role that a node has had in its cluster, in a one-word file.
//!
//! The replicated state knows only the current roles, and is unavailable to a node that has no quorum. Versions without
//! this file ignore it, so it may be missing or outdated, and each start also consults the node's other data.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{read_if_exists, write_atomically};

pub(super) const ROLE_FILE: &str = "highest-role";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    Learner,
    /// A learner that could take over a vote.
    Spare,
    Voter,
}

impl Role {
    fn line(self) -> &'static [u8] {
        match self {
            Self::Learner => b"learner\n",
            Self::Spare => b"spare\n",
            Self::Voter => b"voter\n",
        }
    }
}

pub(crate) struct RoleFile {
    path: PathBuf,
    highest: Mutex<Option<Role>>,
}

impl RoleFile {
    /// Reads the file in the `data` directory. An unreadable one counts as missing. Blocks.
    pub fn read(data: &Path) -> Self {
        let path = data.join(ROLE_FILE);
        let bytes = read_if_exists(&path).ok().flatten().unwrap_or_default();
        let highest = [Role::Learner, Role::Spare, Role::Voter].into_iter().find(|role| role.line() == bytes);
        Self { path, highest: Mutex::new(highest) }
    }

    /// `None` if no role has been recorded.
    pub fn highest(&self) -> Option<Role> {
        *self.highest.lock()
    }

    /// Records `role` if it is the highest so far. A failed write is only logged, because a node must be able to start
    /// on a full disk. Blocks, and must not run concurrently.
    pub fn raise(&self, role: Role) {
        if self.highest() >= Some(role) {
            return;
        }
        if let Err(e) = write_atomically(&self.path, role.line()) {
            tracing::warn!("this node may forget its role when it restarts: {}", e.why());
        }
        *self.highest.lock() = Some(role);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_survives_a_restart_and_never_falls() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join(ROLE_FILE), b"\xff").unwrap();
        assert_eq!(RoleFile::read(data.path()).highest(), None);
        for (role, highest) in [(Role::Spare, Role::Spare), (Role::Voter, Role::Voter), (Role::Learner, Role::Voter)] {
            RoleFile::read(data.path()).raise(role);
            assert_eq!(RoleFile::read(data.path()).highest(), Some(highest));
        }
    }
}
