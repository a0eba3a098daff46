//! Cache of recently read sessions, in decoded form.
//!
//! Every client command starts by reading its session, and finding and decoding it took a seventh of a join's time.
//! Invariant: a cached session equals its row, so code that changes or deletes the row must call
//! [`SessionCache::invalidate`]. Absent rows are not cached.

use std::{cell::RefCell, collections::HashMap};

use super::Session;
use crate::command::Sid;

/// Maximum number of cached sessions, about 6 MB. The cache is cleared at this size; active sessions soon refill it.
const CACHED_SESSIONS_MAX: usize = 16_384;

/// A `RefCell` suffices, because readers are already serialized by the lock that apply takes.
#[derive(Debug, Default)]
pub struct SessionCache(RefCell<HashMap<Sid, Session>>);

impl SessionCache {
    /// Returns the session, and calls `read` on a cache miss.
    pub fn get(&self, sid: &Sid, read: impl FnOnce() -> Option<Session>) -> Option<Session> {
        let mut cache = self.0.borrow_mut();
        if let Some(session) = cache.get(sid) {
            debug_assert_eq!(Some(session), read().as_ref(), "a cached session differs from its row");
            return Some(session.clone());
        }
        let session = read()?;
        if cache.len() >= CACHED_SESSIONS_MAX {
            cache.clear();
        }
        cache.insert(sid.clone(), session.clone());
        Some(session)
    }

    pub fn invalidate(&mut self, sid: &Sid) {
        self.0.get_mut().remove(sid);
    }
}
