//! Leaks the handle of a sled directory that must not be closed.
//!
//! Closing the last handle flushes. That flush waits forever after a failed one, writes what remains of a failed
//! checkpoint, and aborts the process if it fails itself.

use std::{mem::ManuallyDrop, ops::Deref};

use super::sled_directory::SledDb;

/// A handle that is leaked on every early return and every panic, until it is [disarmed](Self::disarm).
pub struct LeakGuard(ManuallyDrop<SledDb>);

impl LeakGuard {
    pub fn new(db: SledDb) -> Self {
        Self(ManuallyDrop::new(db))
    }

    /// Keeps the directory open until the process ends, whatever happens to its other handles.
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
