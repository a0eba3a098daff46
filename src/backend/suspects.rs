//! Remembers the *suspects*: senders whose last request to the backend took longer than the timeout.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::Instant,
};

use super::concurrency_limit::SenderClass;
use crate::limits::outcomes::RECENT_WINDOW;

/// Identifies who causes a request, across connections.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SenderKey(u64);

impl SenderKey {
    pub fn of(identity: &impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        identity.hash(&mut hasher);
        Self(hasher.finish())
    }
}

#[derive(Default)]
pub struct Suspects {
    /// When each was last seen. It is forgotten after [`RECENT_WINDOW`].
    seen_at: HashMap<SenderKey, Instant>,
}

impl Suspects {
    pub fn insert(&mut self, sender: SenderKey, now: Instant) {
        let is_new = self.seen_at.insert(sender, now).is_none();
        if is_new {
            self.seen_at.retain(|_, seen_at| now - *seen_at < RECENT_WINDOW);
        }
    }

    pub fn remove(&mut self, sender: SenderKey) {
        self.seen_at.remove(&sender);
    }

    /// Returns the sender's class. A suspect remains one for as long as it keeps trying, even if it gets no slot.
    pub fn record_attempt(&mut self, sender: SenderKey, now: Instant) -> SenderClass {
        match self.seen_at.get_mut(&sender) {
            Some(seen_at) if now - *seen_at < RECENT_WINDOW => {
                *seen_at = now;
                SenderClass::Suspect
            }
            _ => SenderClass::Regular,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{SenderClass::*, *};

    #[test]
    fn suspect_is_forgotten_once_it_stops_trying() {
        let ada = SenderKey::of(&"ada");
        let bob = SenderKey::of(&"bob");
        let start = Instant::now();
        let after = |half_windows: u32| start + RECENT_WINDOW / 2 * half_windows;
        let mut suspects = Suspects::default();
        suspects.insert(ada, start);
        assert_eq!(suspects.record_attempt(bob, start), Regular);
        let classes = [1, 2, 3, 5].map(|half_windows| suspects.record_attempt(ada, after(half_windows)));
        assert_eq!(classes, [Suspect, Suspect, Suspect, Regular]);

        suspects.insert(bob, after(5));
        assert_eq!(suspects.seen_at.len(), 1);
    }
}
