//! Session notes: bytes that the server stores with a session, for the node on which the session continues. They are
//! opaque to the state.

use super::State;
use crate::{
    command::{Holder, Refusal, Reply, Sid},
    keys,
};

impl State {
    pub(super) fn note(&mut self, by: &Holder, note: &Vec<u8>) -> Result<Reply, Refusal> {
        self.held(by)?;
        self.put(keys::note(&by.sid), note);
        Ok(Reply::Done)
    }

    /// The last note on a session.
    pub fn note_of(&self, sid: &Sid) -> Option<Vec<u8>> {
        self.get(&keys::note(sid))
    }
}
