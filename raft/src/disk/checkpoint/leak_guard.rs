//! Leaks the handle of a sled directory that must not be closed.
//!
//! Dropping sled's last handle flushes. After a failure, that flush can hang forever or write the remains of a failed
//! checkpoint, and it aborts the process if it fails itself.

use std::{mem::ManuallyDrop, ops::Deref};

use super::sled_directory::SledDb;

/// A handle that is leaked on an early return or panic, unless it was [disarmed](Self::disarm).
pub struct LeakGuard(ManuallyDrop<SledDb>);

impl LeakGuard {
    pub fn new(db: SledDb) -> Self {
        Self(ManuallyDrop::new(db))
    }

    /// Keeps the directory open until the process exits, whatever happens to its other handles.
    pub fn leak(db: SledDb) {
        Self::new(db);
    }

    /// Returns the handle of a directory that is safe to close.
    pub fn disarm(self) -> SledDb {
        ManuallyDrop::into_inner(self.0)
    }
}

impl Deref for LeakGuard {
    type Target = SledDb;

    fn deref(&self) -> &SledDb {
        &self.0
    }
}
