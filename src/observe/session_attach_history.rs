//! Report of sessions that were opened and resumed, as `moim rolling-restart` needs it.
//!
//! The report is separate from [`events`](moim_raft::events): in a busy chat, messages evict session events there within
//! seconds, and a rolling restart takes minutes.
//!
//! The report is made from the played log, so it is the same on all nodes, except for sessions from before a node's own start.
//! A session that is kept through an upgrade in place is not in it, because its client was never without a connection.
//! Gaps are differences of the leader's stamps, from the recorded loss to the resume.

use std::collections::{HashMap, VecDeque};

use moim_raft::{
    command::{Effect, Namespace, Position, Sid, User},
    state::AppliedCommand,
};
use parking_lot::Mutex;

/// Maximum number of attachments that are kept. The oldest are evicted first.
const SESSION_ATTACH_RECORDS_MAX: usize = 100_000;

/// One session that was opened or resumed.
#[derive(Clone, Debug)]
pub struct SessionAttachRecord {
    pub position: Position,
    pub sid: Sid,
    user_key: (Namespace, User),
    /// False for a new session.
    pub resumed: bool,
    /// Milliseconds without a transport, if the loss was recorded.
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

    /// Attachments after a position, oldest first. A client that cannot continue its session gets an additional new
    /// one, and is listed once, as resumed.
    pub fn attachments_after(&self, position: Position) -> Vec<SessionAttachRecord> {
        let all_records = self.0.lock();
        let mut records: Vec<_> =
            all_records.iter().filter(|attachment| attachment.position > position).cloned().collect();
        let mut resumed = HashMap::<_, usize>::new();
        for attachment in records.iter().filter(|attachment| attachment.resumed) {
            *resumed.entry(attachment.user_key.clone()).or_default() += 1;
        }
        records.retain(|attachment| match resumed.get_mut(&attachment.user_key) {
            Some(unmatched_resumes) if !attachment.resumed && *unmatched_resumes > 0 => {
                *unmatched_resumes -= 1;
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
        let report = SessionAttachHistory::default();
        let record = |position, user, resumed| {
            let ns = Namespace::new("/").expect("a name");
            let user = User::new(user).expect("a name");
            let sid = Sid::from_random([position as u8; 16]);
            let position = Position(position);
            report.0.lock().push_back(SessionAttachRecord {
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
            report.attachments_after(Position(after)).iter().map(|record| record.position.0).collect::<Vec<_>>()
        };
        assert_eq!((positions_after(0), positions_after(2)), (vec![2, 3, 4, 5], vec![3, 4, 5]));
    }
}
