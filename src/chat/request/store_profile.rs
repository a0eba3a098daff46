//! Stores a user's profile when a client connects or renews its token.

use moim_raft::{
    command::{Command, Namespace, SessionEpoch, User},
    level,
};

use crate::chat::Chat;

impl Chat {
    /// Stores the public profile of a session's user if it has changed. A client without `info` keeps the stored
    /// profile. Failures are ignored, because the user's next connection retries.
    pub(in crate::chat) async fn store_profile(
        &self,
        by: &SessionEpoch,
        ns: &Namespace,
        user: &User,
        info: Option<&str>,
        is_guest: bool,
    ) {
        let stored = self.store.read(|state| state.profile(ns, user)).map(|profile| profile.info);
        let describe = |info: Option<&str>| Command::Describe { by: by.clone(), info: info.map(str::to_owned) };
        let must_have_no_profile = self.auth.info.is_none() || is_guest;
        let command = match (info, stored.as_deref()) {
            (_, Some(_)) if must_have_no_profile => Some(describe(None)),
            (_, None) if must_have_no_profile => None,
            (Some(_), stored) => (info != stored).then(|| describe(info)),
            (None, Some(_)) => None,
            // Let the log decide, because this node may not yet have applied a profile that another device just stored.
            (None, None) if self.store.cluster_supports(level::KEPT_PROFILES) => {
                Some(Command::EnsureProfile(by.clone()))
            }
            (None, None) => Some(describe(Some("null"))),
        };
        if let Some(command) = command {
            // Boxed, because otherwise every task would reserve memory for this future.
            _ = Box::pin(self.store.propose_and_wait(command)).await;
        }
    }
}
