//! Records which users this process has served and refused. The deploy [verdict](super::verdict) counts users, never
//! attempts. It *acquits* a refusal that turns out not to be this node's fault.
//!
//! Refusals are recorded only for *known users*: those with a session, a validly signed token, or credentials that some
//! node has admitted without recovery.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    time::Instant,
};

use moim_raft::command::User;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::limits::{
    outcomes::{BACKEND_EVENT_CAUSE, ClientCause, RECENT_WINDOW},
    usual_handshake::most_common,
};

/// A process has *proven* itself once it has served this many users. Refusals no longer count against it then.
const SERVED_USERS_MAX: usize = 100;
const REFUSED_USERS_MAX: usize = 1000;
/// Maximum length of each list in a node's report.
const REPORTED_MAX: usize = 256;

#[derive(Default)]
pub struct Evidence {
    pub connects: UserOutcomes<ConnectCause>,
    pub messages: UserOutcomes<MessageCause>,
    /// Credentials of the most recently admitted clients that cannot recover a session, oldest first.
    pub admitted_credentials: VecDeque<Fingerprint>,
    /// Credentials that other nodes have admitted.
    pub admitted_elsewhere: BTreeSet<Fingerprint>,
    /// The kinds of tokens (issuer and audience) that this process has refused.
    pub refused_token_kinds: BTreeSet<Fingerprint>,
    /// True if clients inherited from the previous process must reconnect. Until then they have their old rights, so
    /// serving them says nothing about the new settings.
    pub inherited_rights_are_stale: bool,
}

/// A short hash that lets nodes compare values that they must not send to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    pub fn of(parts: &[&str]) -> Self {
        let hash = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part).chain_update([0])).finalize();
        Self(hash.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

/// Why a known user's CONNECT was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectCause {
    pub cause: ClientCause,
    /// The token's issuer and audience, if one of them caused the refusal. A node refuses all tokens of one kind alike.
    pub token_kind: Option<Fingerprint>,
}

impl Evidence {
    /// Forgets who was served and refused, once the deploy is complete or the node's rules have changed.
    pub fn restart(&mut self) {
        self.connects.restart();
        self.messages.restart();
    }

    pub fn record_credentials(&mut self, credentials: Fingerprint) {
        self.admitted_credentials.retain(|other| *other != credentials);
        if self.admitted_credentials.len() >= REPORTED_MAX {
            self.admitted_credentials.pop_front();
        }
        self.admitted_credentials.push_back(credentials);
    }

    pub fn knows_credentials(&self, credentials: Fingerprint) -> bool {
        self.admitted_elsewhere.contains(&credentials) || self.admitted_credentials.contains(&credentials)
    }

    pub fn record_refused_token_kind(&mut self, kind: Fingerprint) {
        if self.refused_token_kinds.len() < REPORTED_MAX {
            self.refused_token_kinds.insert(kind);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageCause {
    /// moim or the backend refused it. Holds the metrics label.
    Refused(&'static str),
    /// The backend gave no valid response.
    BackendFailure,
}

impl MessageCause {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Refused(label) => label,
            Self::BackendFailure => BACKEND_EVENT_CAUSE,
        }
    }
}

/// Per-user outcomes for one kind of request. A single success counts a user as served.
pub struct UserOutcomes<Cause> {
    served: BTreeSet<User>,
    refused: BTreeMap<User, Refusal<Cause>>,
    /// When each user was last refused. Other nodes need this even after this process has proven itself.
    recent_refusals: BTreeMap<User, Instant>,
}

enum Refusal<Cause> {
    /// Counts against this node. Holds the most recent cause.
    Counted(Cause),
    /// Neither this refusal nor the user's later ones count against this node.
    Acquitted,
}

/// A finding that a node has refused more users than it has served.
#[derive(Clone, Debug, PartialEq)]
pub struct RefusedUsers<Cause> {
    pub refused: Vec<User>,
    pub served: usize,
    /// The most frequent cause.
    pub cause: Cause,
}

impl<Cause> Default for UserOutcomes<Cause> {
    fn default() -> Self {
        Self { served: BTreeSet::new(), refused: BTreeMap::new(), recent_refusals: BTreeMap::new() }
    }
}

impl<Cause: Copy + Ord> UserOutcomes<Cause> {
    pub fn record_served(&mut self, user: &User) {
        self.recent_refusals.remove(user);
        if !self.is_proven() && !self.served.contains(user) {
            self.served.insert(user.clone());
            self.refused.remove(user);
        }
    }

    /// `cause` is `None` if the refusal is not this node's fault, e.g. for an expired token. It is then only reported
    /// to other nodes.
    pub fn record_refused(&mut self, user: &User, cause: Option<Cause>, now: Instant) {
        self.recent_refusals.insert(user.clone(), now);
        let Some(cause) = cause else { return };
        let is_acquitted = matches!(self.refused.get(user), Some(Refusal::Acquitted));
        let is_settled = self.is_proven() || self.served.contains(user) || is_acquitted;
        if !is_settled && self.refused.len() < REFUSED_USERS_MAX {
            self.refused.insert(user.clone(), Refusal::Counted(cause));
        }
    }

    pub fn acquit(&mut self, is_selected: impl Fn(&User, Cause) -> bool) {
        for (user, refusal) in &mut self.refused {
            if let Refusal::Counted(cause) = *refusal
                && is_selected(user, cause)
            {
                *refusal = Refusal::Acquitted;
            }
        }
    }

    fn restart(&mut self) {
        self.served.clear();
        self.refused.clear();
    }

    pub fn has_served_anybody(&self) -> bool {
        !self.served.is_empty()
    }

    /// Returns the refused users if they are the majority and number at least `min`.
    pub fn refused_majority(&self, min: usize) -> Option<RefusedUsers<Cause>> {
        let counted = self.refused.iter().filter_map(|(user, refusal)| match refusal {
            Refusal::Counted(cause) => Some((user.clone(), *cause)),
            Refusal::Acquitted => None,
        });
        let (refused, causes): (Vec<_>, Vec<_>) = counted.unzip();
        if self.is_proven() || refused.len() < min || refused.len() <= self.served.len() {
            return None;
        }
        Some(RefusedUsers { refused, served: self.served.len(), cause: most_common(causes.into_iter())? })
    }

    /// Users who were refused in the last minute and have not been served since.
    pub fn recently_refused(&self) -> BTreeSet<User> {
        self.recent_refusals.keys().take(REPORTED_MAX).cloned().collect()
    }

    pub fn forget_old_refusals(&mut self, now: Instant) {
        self.recent_refusals.retain(|_, at| now.duration_since(*at) < RECENT_WINDOW);
    }

    fn is_proven(&self) -> bool {
        self.served.len() >= SERVED_USERS_MAX
    }
}

impl<Cause> fmt::Display for RefusedUsers<Cause> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.refused.len(), self.refused.len() + self.served)
    }
}
