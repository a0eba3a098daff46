//! Stores a user's profile, when the client connects or renews its token.

use moim_raft::command::{Command, Namespace, SessionEpoch, User};

use crate::chat::Chat;

impl Chat {
    /// Stores the public profile of a session's user, if it differs from the one in the state. A failure is ignored:
    /// the user's next connection retries.
    pub(in crate::chat) async fn store_profile(
        &self,
        by: &SessionEpoch,
        ns: &Namespace,
        user: &User,
        info: Option<&str>,
        is_guest: bool,
    ) {
        let info = self.auth.info.as_ref().filter(|_| !is_guest).map(|_| info.unwrap_or("null").to_owned());
        let stored = self.store.read(|state| state.profile(ns, user)).map(|profile| profile.info);
        if stored != info {
            // Boxed, because otherwise every task would reserve memory for this future.
            _ = Box::pin(self.store.propose_and_wait(Command::Describe { by: by.clone(), info })).await;
        }
    }
}
