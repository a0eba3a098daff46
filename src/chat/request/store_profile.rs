//! Stores a user's profile when a client connects or renews its token.

use moim_raft::{
    command::{Command, Namespace, SessionEpoch, User},
    internal, level,
};

use crate::{auth::claims::InfoSource, chat::Chat};

/// The public profile that a client has presented.
#[derive(Clone, Copy)]
pub(in crate::chat) struct PresentedProfile<'a> {
    pub info: Option<&'a str>,
    pub source: InfoSource,
    pub is_guest: bool,
    pub is_recovery: bool,
}

impl Chat {
    /// Stores the public profile of a session's user if it has changed. A client without `info`, or with an
    /// outdated one, keeps the stored profile. Failures are ignored, because the user's next connection retries.
    pub(in crate::chat) async fn store_profile(
        &self,
        by: &SessionEpoch,
        ns: &Namespace,
        user: &User,
        PresentedProfile { info, source, is_guest, is_recovery }: PresentedProfile<'_>,
    ) {
        let stored = self.store.read(|state| state.profile(ns, user)).map(|profile| profile.info);
        let describe = |info: Option<&str>| Command::Describe { by: by.clone(), info: info.map(str::to_owned) };
        let may_have_profile = self.auth.info.is_some() && !is_guest;
        let command = if !may_have_profile {
            let delete_profile = || describe(None);
            stored.is_some().then(delete_profile)
        } else if let Some(info) = info {
            match source {
                InfoSource::Token(token) if self.store.cluster_supports(level::OPERATOR_PROFILES) => {
                    let is_needed = self
                        .store
                        .read(|state| internal::needs_profile_from_token(state, ns, user, info, token, is_recovery));
                    is_needed.then(|| Command::DescribeFromToken {
                        by: by.clone(),
                        info: info.to_owned(),
                        token,
                        is_recovery,
                    })
                }
                InfoSource::Cached if stored.is_some() => None,
                _ => (Some(info) != stored.as_deref()).then(|| describe(Some(info))),
            }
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
