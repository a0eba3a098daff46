//! Session notes: opaque bytes that the server stores with a session, for whichever node resumes it.

use crate::{
    command::{Refusal, Reply, SessionEpoch, Sid},
    keys,
    state::State,
};

impl State {
    pub(in crate::state) fn set_session_note(&mut self, by: &SessionEpoch, note: &Vec<u8>) -> Result<Reply, Refusal> {
        self.session_at_epoch(by)?;
        self.put_row(keys::session_note_key(&by.sid), note);
        Ok(Reply::Done)
    }

    pub fn session_note(&self, sid: &Sid) -> Option<Vec<u8>> {
        self.get_row(&keys::session_note_key(sid))
    }
}
