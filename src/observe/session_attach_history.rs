//! Records which sessions were opened and resumed, for `moim rolling-restart`.
//!
//! This is separate from [`events`](moim_raft::events), where a busy chat's messages evict session events within
//! seconds, while a rolling restart takes minutes.
//!
//! The history is built from the log, so it is the same on all nodes, except for sessions from before a node's start.
//! It omits sessions kept through an upgrade in place, whose clients were never disconnected. Gaps are measured with
//! the leader's timestamps, from the recorded loss to the resume.

use std::collections::{HashMap, VecDeque};

use moim_raft::{
    command::{Effect, Namespace, Position, Sid, User},
    state::AppliedCommand,
};
use parking_lot::Mutex;

/// Beyond this, the oldest records are evicted.
const SESSION_ATTACH_RECORDS_MAX: usize = 100_000;

#[derive(Clone, Debug)]
pub struct SessionAttachRecord {
    pub position: Position,
    pub sid: Sid,
    user_key: (Namespace, User),
    pub resumed: bool,
    /// Milliseconds without a connection, if the loss was recorded.
    pub gap_ms: Option<u64>,
}

#[derive(Default)]
pub struct SessionAttachHistory(Mutex<VecDeque<SessionAttachRecord>>);

impl SessionAttachHistory {
    pub fn record(&self, applied: &AppliedCommand, effect: &Effect) {
        let Effect::Seated(attached) = effect else { return };
        if attached.is_kept {
            return;
        }
        let mut records = self.0.lock();
        if records.len() == SESSION_ATTACH_RECORDS_MAX {
            records.pop_front();
        }
        records.push_back(SessionAttachRecord {
            position: applied.position,
            sid: attached.holder.sid.clone(),
            user_key: (attached.ns.clone(), attached.user.clone()),
            resumed: attached.holder.generation > 1,
            gap_ms: attached.gap_ms,
        });
    }

    /// Returns the records after a position, oldest first. A client that cannot recover resumes its session and then
    /// opens a new one, but is listed only once, as resumed.
    pub fn attachments_after(&self, position: Position) -> Vec<SessionAttachRecord> {
        let all_records = self.0.lock();
        let mut records: Vec<_> =
            all_records.iter().filter(|attachment| attachment.position > position).cloned().collect();

        // Each resume hides the earliest new session of its user that is not hidden yet.
        let mut unmatched_resumes = HashMap::<_, usize>::new();
        for attachment in records.iter().filter(|attachment| attachment.resumed) {
            *unmatched_resumes.entry(attachment.user_key.clone()).or_default() += 1;
        }
        records.retain(|attachment| match unmatched_resumes.get_mut(&attachment.user_key) {
            Some(count) if !attachment.resumed && *count > 0 => {
                *count -= 1;
                false
            }
            _ => true,
        });
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_that_resumes_and_opens_a_session_is_listed_once() {
        let history = SessionAttachHistory::default();
        let record = |position, user, resumed| {
            let ns = Namespace::new("/").expect("a name");
            let user = User::new(user).expect("a name");
            let sid = Sid::from_random([position as u8; 16]);
            let position = Position(position);
            history.0.lock().push_back(SessionAttachRecord {
                position,
                sid,
                user_key: (ns, user),
                resumed,
                gap_ms: None,
            });
        };
        record(1, "ada", false);
        record(2, "ada", true); // Cannot recover: the old session is resumed only to be ended.
        record(3, "ada", false); // Its new session.
        record(4, "bob", true);
        record(5, "cem", false);
        let positions_after = |after| {
            history.attachments_after(Position(after)).iter().map(|record| record.position.0).collect::<Vec<_>>()
        };
        assert_eq!(positions_after(0), [2, 3, 4, 5], "ada's resume hides her earliest new session");
        assert_eq!(positions_after(2), [3, 4, 5], "a resume outside the range hides nothing");
    }
}
