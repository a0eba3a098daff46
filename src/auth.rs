//! Authentication and rights: who a client is, and what it may do. `src/docs/chat/authentication.md` is the guide.
//!
//! ```text
//! jwt.keys ─▶ key_file, jwk, hmac_secret ─▶ token_key ─▶ keyring ┐
//!                                                                ├─▶ TokenVerifier::admit ─▶ Identity or TokenRefusal
//! { token } ─▶ token ─▶ claims ──────────────────────────────────┘
//! ```
//!
//! Log lines and errors never contain a secret, a private key or a token.

pub(crate) mod claims;
mod hmac_secret;
#[doc(hidden)]
pub mod hook;
mod jwk;
#[doc(hidden)]
pub mod key_file;
mod keyring;
#[doc(hidden)]
pub mod operators;
pub(crate) mod rights;
#[doc(hidden)]
pub mod token;
mod token_key;

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::try_join_all;
use http::{HeaderMap, header::AUTHORIZATION};

#[doc(hidden)]
pub use self::{
    claims::{ClaimNames, ClaimRules, Identity},
    hook::AuthHookClient,
    rights::{GlobPatterns, READ_ONLY_CLAIM, Rights},
    token::TokenRefusal,
    token_key::{ShortKeyFingerprint, TokenKey},
};
pub(crate) use claims::extract_user_info;

use keyring::{Keyring, MissingKeys};
use moim_raft::{command::User, user_file::redacted_path};

use crate::{
    client::{
        AllowedOrigins,
        accept::origins::{OriginVerdict, SameOriginCheckContext},
    },
    config::{self, Auth, Config},
    limits::log_throttle::LogThrottle,
};

#[doc(hidden)]
pub use crate::aliases::auth::*;

/// Decides who a node's clients are, and what they may do.
#[doc(hidden)]
pub struct Authenticator {
    pub mode: AuthMode,
    /// Default rights, used for clients without a token and for each right that a token does not claim.
    pub rights: Arc<Rights>,
    /// Name of the token claim or hook response field that other users may see, if any.
    pub info: Option<String>,
    /// How long an identity stays valid after it expires, to allow for clock skew.
    leeway: Duration,
}

/// How a node identifies its clients.
#[doc(hidden)]
pub enum AuthMode {
    /// Clients are trusted without proof.
    Open,
    Tokens(Box<TokenVerifier>),
    /// The application's backend identifies the clients.
    Hook(Box<AuthHookClient>),
}

#[doc(hidden)]
pub struct TokenVerifier {
    keys: Keyring,
    rules: ClaimRules,
    /// True if a client without a token is admitted as a guest.
    allows_guests: bool,
    /// True if pages from any origin may connect.
    allows_any_origin: bool,
    /// Throttles log lines about refused clients, whose developers often see nothing but `unauthorized`.
    refusal_log: LogThrottle,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum KeyRemoval {
    /// A key was removed from its file, or the file was deleted.
    FromFile,
    /// A URL was removed from the setting.
    WithUrl,
}

impl Authenticator {
    /// # Errors
    /// If a key file or another setting is unusable.
    pub fn open(config: &Config) -> Result<Self, String> {
        let config::Rights { namespaces, rooms, read } = &config.rights;
        let everywhere = || GlobPatterns::new(["*"]);
        let rights = Arc::new(Rights {
            namespaces: if namespaces.is_empty() { everywhere() } else { GlobPatterns::new(namespaces) },
            rooms: GlobPatterns::new(rooms),
            read: GlobPatterns::new(read),
        });
        let mode = match config.auth {
            Some(Auth::Open) => AuthMode::Open,
            // Tokens are the safe default: without the `auth` setting, no client is trusted without proof.
            Some(Auth::Jwt) | None => AuthMode::Tokens(Box::new(TokenVerifier::open(config, rights.clone())?)),
            Some(Auth::Hook) => AuthMode::Hook(Box::new(AuthHookClient::open(config, rights.clone())?)),
        };
        let leeway = if let AuthMode::Tokens(tokens) = &mode { tokens.rules.leeway } else { Duration::ZERO };
        Ok(Self { mode, rights, info: config.user_info.clone(), leeway })
    }

    /// Returns the identity of a guest, or of a client that is trusted without proof.
    pub fn tokenless_identity(&self, user: User) -> Identity {
        Identity { user, expires: None, rights: self.rights.clone(), key: None, info: None }
    }

    /// How long after `now` a client will be refused, given when its token or the backend's response `expires`.
    pub fn time_left(&self, expires: Duration, now: Duration) -> Duration {
        expires.saturating_add(self.leeway).saturating_sub(now)
    }

    /// True if a file in `jwt.keys` contains this key.
    pub fn has_key(&self, key: ShortKeyFingerprint) -> bool {
        self.keyring().is_some_and(|keys| keys.file_fingerprints().contains(&key))
    }

    /// True if a client must reconnect because its token may have been signed with a key since removed from `jwt.keys`.
    ///
    /// `key` is `None` if it came from a URL, or if an upgrade inherited the client from a version that does not record
    /// keys. `expires` is `None` only for a client without a token.
    pub(crate) fn may_have_lost_key(
        &self,
        key: Option<ShortKeyFingerprint>,
        expires: Option<Duration>,
        removal: Option<KeyRemoval>,
    ) -> bool {
        if let Some(key) = key {
            return !self.has_key(key);
        }
        let has_token = expires.is_some();
        match removal {
            // If there are URLs, the key may have come from one of them, and would then be unaffected.
            Some(KeyRemoval::FromFile) => has_token && self.keyring().is_some_and(|keys| !keys.has_urls()),
            Some(KeyRemoval::WithUrl) => has_token,
            None => false,
        }
    }

    /// Checks that a process with the `next` settings would find its key files. That process would start even without
    /// them, because a missing file looks like a key rotation.
    ///
    /// # Errors
    /// Names a missing file that is new in `next`, or whose keys are still in use.
    pub(crate) fn check_next_key_files(&self, current: &Config, next: &Config) -> Result<(), String> {
        if next.auth != Some(Auth::Jwt) {
            return Ok(());
        }
        let has_keys_only_in_memory =
            |file: &Path| self.keyring().is_some_and(|keys| keys.keeps_keys_of_lost_file(file));
        let is_needed = |name: &&String| {
            let is_file = !name.contains("://");
            let is_new = !current.jwt.keys.contains(name);
            is_file && (is_new || has_keys_only_in_memory(name.as_ref()))
        };
        let missing = next.jwt.keys.iter().filter(is_needed).map(Path::new).find(|file| !file.exists());
        match missing {
            Some(file) => Err(format!(
                "jwt.keys: there is no file {}; provide it, or remove it from the setting",
                redacted_path(file)
            )),
            None => Ok(()),
        }
    }

    /// Checks that a process with the `next` settings could fetch keys from its URLs. Skips URLs that have never given
    /// this process any keys, because nothing would be lost.
    pub(crate) async fn check_next_key_urls(&self, next: &Config) -> Result<(), String> {
        if next.auth != Some(Auth::Jwt) {
            return Ok(());
        }
        let has_never_worked = |url: &str| self.keyring().is_some_and(|keys| keys.lacks_keys_of(url));
        let is_needed = |name: &&String| name.contains("://") && !has_never_worked(name);
        let checks = next.jwt.keys.iter().filter(is_needed).map(|url| keyring::check_key_url(url, next.jwt.plain_http));
        try_join_all(checks).await.map(drop)
    }

    pub async fn wait_for_key_removal(&self) {
        match self.keyring() {
            Some(keys) => keys.wait_for_key_removal().await,
            None => std::future::pending().await,
        }
    }

    pub fn key_file_warnings(&self) -> Vec<String> {
        self.keyring().map(Keyring::file_warnings).unwrap_or_default()
    }

    /// Returns a fingerprint that is equal on nodes with the same token keys, or an empty string if there are none.
    pub fn fingerprint(&self) -> String {
        self.keyring().map(Keyring::fingerprint).unwrap_or_default()
    }

    /// Reloads the keys when they change. Never returns.
    pub async fn watch(&self) {
        match self.keyring() {
            Some(keys) => keys.watch_key_sources().await,
            None => std::future::pending().await,
        }
    }

    fn keyring(&self) -> Option<&Keyring> {
        match &self.mode {
            AuthMode::Open | AuthMode::Hook(_) => None,
            AuthMode::Tokens(tokens) => Some(&tokens.keys),
        }
    }
}

impl TokenVerifier {
    fn open(config: &Config, rights: Arc<Rights>) -> Result<Self, String> {
        let settings = &config.jwt;
        let rules = ClaimRules {
            issuers: settings.issuer.clone(),
            audiences: settings.audience.clone(),
            leeway: settings.leeway,
            rights,
            names: ClaimNames {
                user: settings.user_claim.clone(),
                namespaces: settings.namespaces_claim.clone(),
                rooms: settings.rooms_claim.clone(),
                read: settings.read_claim.clone(),
                info: config.user_info.clone(),
            },
        };
        let allows_any_origin = AllowedOrigins::new(&config.origins)? == AllowedOrigins::Any;
        let keys = Keyring::open(&settings.keys, settings.plain_http)?;
        let refusal_log = LogThrottle::new(Duration::from_secs(3600));
        Ok(Self { keys, rules, allows_guests: settings.guests, allows_any_origin, refusal_log })
    }

    pub(crate) fn missing_keys(&self) -> Option<MissingKeys> {
        self.keys.missing_keys()
    }

    /// Returns the token in the `Authorization` header of a client's first request, if its origin is trusted. A proxy
    /// may add the header to the requests of every page, which would let a foreign page act as the user.
    pub fn bearer<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        (scheme.eq_ignore_ascii_case("bearer") && self.is_trusted_origin(headers)).then(|| token.trim())
    }

    fn is_trusted_origin(&self, headers: &HeaderMap) -> bool {
        // If origins are listed, requests from other origins were refused earlier.
        if !self.allows_any_origin {
            return true;
        }
        let same_origin_only = AllowedOrigins::Listed(Vec::new());
        same_origin_only.check(headers, SameOriginCheckContext::default()) != OriginVerdict::Refused
    }

    /// Returns the identity in a client's token, or `None` for a guest, who has no token. A client with an invalid
    /// token is refused, and never becomes a guest. `time` is the cluster time.
    ///
    /// # Errors
    /// Names the check that failed.
    pub async fn admit(&self, token: Option<&str>, time: Duration) -> Result<Option<Identity>, TokenRefusal> {
        let admitted = match token {
            Some(token) => self.check(token, time).await.map(Some),
            None if self.allows_guests => Ok(None),
            None => Err(TokenRefusal::Missing),
        };
        admitted.inspect_err(|why| {
            // The keyring has already logged that there are no keys, and the client retries.
            let is_already_logged = *why == TokenRefusal::NoKeys;
            let why = why.to_string();
            if !is_already_logged && self.refusal_log.is_due(&why) {
                tracing::info!("a client was refused: {why}. Others with the same reason are not logged for an hour");
            }
        })
    }

    /// Checks a token at the cluster's `time`. The caller reads the time beforehand, so that a token cannot expire
    /// while waiting for keys.
    ///
    /// # Errors
    /// Names the check that failed.
    pub async fn check(&self, token: &str, time: Duration) -> Result<Identity, TokenRefusal> {
        #[expect(clippy::disallowed_methods, reason = "the second witness for the time of a token")]
        let wall_clock = now();
        self.rules.check_with_two_clocks(&self.keys.verify_token(token).await?, [time, wall_clock])
    }

    /// Reads a token with a valid signature, without checking its claims.
    pub(crate) async fn signed_token(&self, token: &str) -> Option<claims::SignedToken> {
        self.rules.describe(&self.keys.verify_token(token).await.ok()?)
    }
}

/// This machine's wall clock, as time since the Unix epoch like in tokens. Nodes use the cluster time instead, which
/// does not jump.
#[doc(hidden)]
#[expect(clippy::disallowed_methods, reason = "the callers give their reasons")]
pub fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests;
