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
        let may_have_profile = self.auth.info.is_some() && !is_guest;
        let command = if !may_have_profile {
            let delete_profile = || describe(None);
            stored.is_some().then(delete_profile)
        } else if info.is_some() {
            (info != stored.as_deref()).then(|| describe(info))
        } else if stored.is_some() {
            None
        } else if self.store.cluster_supports(level::KEPT_PROFILES) {
            // Create an empty profile only if the log finds none. This node may not yet have applied one that another
            // device just stored.
            Some(Command::EnsureProfile(by.clone()))
        } else {
            Some(describe(Some("null")))
        };
        if let Some(command) = command {
            // Boxed, because otherwise every task would reserve memory for this future.
            _ = Box::pin(self.store.propose_and_wait(command)).await;
        }
    }
}
