//! Reads sled's pairs. A handle of sled is `Send` but not `Sync`, so each reader has its own clone.

use std::{
    fmt, io,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    sync::Arc,
};

use super::{
    SledHealth,
    directory::{self, Db, POINT, SledRows},
};
use crate::disk::kv::KeyRange;

/// Bytes as sled returns them: shared, not copied.
pub type Stored = sled::InlineArray;

/// The pairs of the newest checkpoint.
pub struct Reader {
    db: Db,
    path: Arc<Path>,
    health: SledHealth,
}

impl Reader {
    pub(super) fn new(db: Db, path: &Path, health: &SledHealth) -> Self {
        Self { db, path: path.into(), health: health.clone() }
    }

    pub fn get(&self, key: &[u8]) -> Option<Stored> {
        self.sound(|| self.db.get(key))
    }

    /// Pairs in ascending key order, or in descending order if `back` is true.
    pub fn rows(&self, range: KeyRange<'_>, back: bool) -> impl Iterator<Item = (Stored, Stored)> + use<'_> {
        let from = match range.0 {
            Bound::Included(from) | Bound::Excluded(from) if from > POINT => range.0,
            _ => Bound::Excluded(POINT),
        };
        // A forward scan passes no end to sled, which would search the rest of the tree for keys below that end.
        let end = |to: &[u8]| Stored::from(to);
        let (told, end) = match range.1 {
            to if back => (to, Bound::Unbounded),
            to => (Bound::Unbounded, to.map(end)),
        };
        let mut rows: SledRows = self.db.range::<&[u8], KeyRange<'_>>((from, told));
        let next = move || self.sound(|| if back { rows.next_back() } else { rows.next() }.transpose());
        std::iter::from_fn(next).take_while(move |(key, _)| match &end {
            Bound::Included(to) => key <= to,
            Bound::Excluded(to) => key < to,
            Bound::Unbounded => true,
        })
    }

    /// Runs a read of sled. The result must be correct, because a wrong one would make this node's state diverge. So
    /// damage ends the reader with a panic, and through [`SledHealth`] the node.
    fn sound<T>(&self, read: impl FnOnce() -> io::Result<T>) -> T {
        let what = match self.health.reading.within(|| catch_unwind(AssertUnwindSafe(read))) {
            Ok(Ok(found)) => return found,
            Ok(Err(e)) => directory::reason(&e),
            Err(_) => "sled panicked".to_owned(),
        };
        self.health.damaged(&self.path, &what);
        // The damage is logged above. An ordinary panic would print another message with a backtrace.
        resume_unwind(Box::new(what));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reader({})", self.path.display())
    }
}
