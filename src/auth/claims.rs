//! Checks a token's claims to decide whether they admit a client (RFC 7519, 4.1).

use std::{sync::Arc, time::Duration};

use moim_raft::command::{Stamp, TokenTimes, User};
use serde_json::Value;

use super::{
    READ_ONLY_CLAIM, Rights,
    rights::ClaimedRights,
    token::{TokenRefusal, unverified_claims},
    token_key::ShortKeyFingerprint,
};
use crate::json::{self, RawJsonObject};

/// Maximum JSON size of the user data that others may see.
pub(crate) const USER_INFO_BYTES_MAX: usize = 1024;

/// Requirements for the claims of all tokens.
#[derive(Clone, Debug, Default)]
pub struct ClaimRules {
    /// `iss` must be one of these. If empty, any issuer is accepted.
    pub issuers: Vec<String>,
    /// `aud` must contain one of these. If empty, only tokens without `aud` are accepted.
    pub audiences: Vec<String>,
    /// Maximum tolerated clock skew.
    pub leeway: Duration,
    /// Default rights, for each right that a token does not claim.
    pub rights: Arc<Rights>,
    pub names: ClaimNames,
}

/// Names of the claims that moim reads. They are configurable because some login services dictate them.
#[derive(Clone, Debug)]
pub struct ClaimNames {
    pub user: String,
    pub namespaces: String,
    pub rooms: String,
    pub read: String,
    /// Claim that other users may see.
    pub info: Option<String>,
}

impl Default for ClaimNames {
    fn default() -> Self {
        let [user, namespaces, rooms, read] = ["sub", "namespaces", "rooms", "read"].map(str::to_owned);
        Self { user, namespaces, rooms, read, info: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignatureCheckedClaims {
    pub json: Vec<u8>,
    /// True if the key was fetched from a URL. A login service publishes such a key, and may use it to sign tokens for
    /// many applications.
    pub is_key_published: bool,
    /// The signing key, if it comes from a file.
    pub key: Option<ShortKeyFingerprint>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub user: User,
    /// When the token or the backend's response expires, as time since the Unix epoch. `None` if it never does, e.g.
    /// without a token.
    pub expires: Option<Duration>,
    pub rights: Arc<Rights>,
    /// The key that signed the token, if it comes from a file.
    pub key: Option<ShortKeyFingerprint>,
    /// JSON that other users may see.
    pub info: Option<String>,
}

/// Where an [`Identity::info`] came from, which decides whether it replaces the stored one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InfoSource {
    /// The client's `auth`, or a new response from the backend.
    Current,
    /// A response that the backend gave earlier.
    Cached,
    Token(TokenTimes),
}

impl InfoSource {
    /// Reads the times of a verified token. A time of issue in the future counts as `now`, or a wrong clock at the
    /// issuer would keep later tokens from changing the profile.
    pub fn of_token(token: &str, identity: &Identity, now: Duration) -> Self {
        let (Some(_), Some(expires)) = (&identity.info, identity.expires) else { return Self::Current };
        let claims = unverified_claims(token).and_then(|json| serde_json::from_slice::<IssuedAt>(&json).ok());
        let issued = claims.and_then(|claims| parse_claim_timestamp(&claims.iat));
        let as_stamp = |time: Duration| time.as_millis().try_into().unwrap_or(Stamp::MAX);
        Self::Token(TokenTimes { issued: issued.map(|issued| as_stamp(issued.min(now))), expires: as_stamp(expires) })
    }
}

#[derive(serde::Deserialize)]
struct IssuedAt {
    iat: Value,
}

/// A token whose signature is valid, although its claims may not be.
pub(crate) struct SignedToken {
    pub user: User,
    /// The token's issuer and audience claims, joined by commas.
    pub kind: String,
}

struct Claims<'a>(RawJsonObject<'a>);

impl Claims<'_> {
    /// Returns the claim with this name, which may be `null`.
    ///
    /// # Errors
    /// If the claim appears twice, because other software might read the first value and this server the last.
    fn get_nullable(&self, name: &str) -> Result<Option<Value>, TokenRefusal> {
        let mut occurrences = self.0.members().filter(|(other, _)| *other == name);
        match (occurrences.next(), occurrences.next()) {
            (None, _) => Ok(None),
            (Some((_, json)), None) => serde_json::from_str(json).map(Some).map_err(|_| TokenRefusal::Malformed),
            _ => Err(TokenRefusal::Malformed),
        }
    }

    /// Returns the rights claim `name`. Some login services drop claims whose names are not URLs, so a URL ending in
    /// `/name` counts too.
    fn rights_claim(&self, name: &str) -> Result<Option<Value>, TokenRefusal> {
        let is_url_form = |other: &str| {
            let rest = other.strip_suffix(name).and_then(|rest| rest.strip_suffix('/'));
            rest.is_some_and(|rest| rest.contains("://"))
        };
        if let Some(claim) = self.get_nullable(name)? {
            return Ok(Some(claim));
        }
        let mut url_names = self.0.members().map(|(other, _)| other).filter(|other| is_url_form(other));
        let Some(url_name) = url_names.next() else { return Ok(None) };
        let is_ambiguous = url_names.next().is_some();
        if is_ambiguous { Err(TokenRefusal::Malformed) } else { self.get_nullable(url_name) }
    }

    /// Like [`Claims::get_nullable`], but `null` counts as missing.
    fn get(&self, name: &str) -> Result<Option<Value>, TokenRefusal> {
        Ok(self.get_nullable(name)?.filter(|claim| !claim.is_null()))
    }
}

impl ClaimRules {
    /// Like [`ClaimRules::check_signed`], for bare claims whose key is not published.
    pub fn check(&self, claims: &[u8], now: Duration) -> Result<Identity, TokenRefusal> {
        self.check_signed(&SignatureCheckedClaims { json: claims.to_vec(), is_key_published: false, key: None }, now)
    }

    /// Like [`ClaimRules::check_signed`] at `time`, with `witness` as a second clock. A token is refused as expired or
    /// early only if both clocks agree, because that refusal is permanent for a stock client and clocks can be wrong.
    pub fn check_with_two_clocks(
        &self,
        signed: &SignatureCheckedClaims,
        [time, witness]: [Duration; 2],
    ) -> Result<Identity, TokenRefusal> {
        let is_time_refusal = |why: &TokenRefusal| matches!(why, TokenRefusal::Expired | TokenRefusal::Early);
        self.check_signed(signed, time).map_err(|why| {
            let does_witness_agree = self.check_signed(signed, witness).is_err_and(|other| other == why);
            if is_time_refusal(&why) && !does_witness_agree { TokenRefusal::Clocks } else { why }
        })
    }

    /// Validates the claims of a token whose signature was checked. `now` is the time since the Unix epoch.
    pub fn check_signed(&self, signed: &SignatureCheckedClaims, now: Duration) -> Result<Identity, TokenRefusal> {
        let SignatureCheckedClaims { json, is_key_published, key } = signed;
        let claims = std::str::from_utf8(json).ok().and_then(RawJsonObject::read);
        let claims = Claims(claims.ok_or(TokenRefusal::Malformed)?);

        let expires = self.check_validity_period(&claims, now)?;
        self.check_issuer(&claims)?;
        self.check_audience(&claims, *is_key_published)?;
        let rights = self.read_rights(&claims)?;
        let user = self.read_user(&claims)?;
        let info = extract_user_info(&claims.0, self.names.info.as_deref());
        Ok(Identity { user, expires: Some(expires), rights, key: *key, info })
    }

    /// Returns when the token expires.
    fn check_validity_period(&self, claims: &Claims<'_>, now: Duration) -> Result<Duration, TokenRefusal> {
        let exp = claims.get("exp")?.ok_or(TokenRefusal::Claim("exp is missing"))?;
        let expires = parse_claim_timestamp(&exp).ok_or(TokenRefusal::Claim("exp is no number of seconds"))?;
        if now >= expires.saturating_add(self.leeway) {
            return Err(TokenRefusal::Expired);
        }
        if let Some(nbf) = claims.get("nbf")? {
            let begins = parse_claim_timestamp(&nbf).ok_or(TokenRefusal::Claim("nbf is no number of seconds"))?;
            if now.saturating_add(self.leeway) < begins {
                return Err(TokenRefusal::Early);
            }
        }
        Ok(expires)
    }

    fn check_issuer(&self, claims: &Claims<'_>) -> Result<(), TokenRefusal> {
        let issuer = claims.get("iss")?;
        let issuer = issuer.as_ref().and_then(Value::as_str);
        let is_listed = issuer.is_some_and(|issuer| self.issuers.iter().any(|allowed| allowed == issuer));
        if self.issuers.is_empty() || is_listed { Ok(()) } else { Err(TokenRefusal::Issuer) }
    }

    fn check_audience(&self, claims: &Claims<'_>, is_key_published: bool) -> Result<(), TokenRefusal> {
        let is_audience_configured = !self.audiences.is_empty();
        let mut audience = claims.get("aud")?;
        // Some login services omit `aud`, and name the token's application in `client_id` or `azp`. A published key may
        // sign tokens for other applications, so those claims then count even if no audience is configured.
        if audience.is_none() && (is_key_published || is_audience_configured) {
            audience = claims.get("client_id")?.or(claims.get("azp")?);
        }
        if !is_audience_configured {
            return if audience.is_none() { Ok(()) } else { Err(TokenRefusal::NoAudience) };
        }
        let is_accepted = audience.is_some_and(|audience| self.accepts_audience(&audience));
        if is_accepted { Ok(()) } else { Err(TokenRefusal::Audience) }
    }

    fn read_rights(&self, claims: &Claims<'_>) -> Result<Arc<Rights>, TokenRefusal> {
        let namespaces = claims.rights_claim(&self.names.namespaces)?;
        let rooms = claims.rights_claim(&self.names.rooms)?;
        let read = claims.rights_claim(&self.names.read)?;
        let claimed = ClaimedRights { namespaces: namespaces.as_ref(), rooms: rooms.as_ref(), read: read.as_ref() };
        let rights = self.rights.with_claimed_patterns(claimed).map_err(TokenRefusal::Claim)?;
        let read_only = claims.rights_claim(READ_ONLY_CLAIM)?;
        rights.with_read_only_claim(read_only.as_ref()).map_err(TokenRefusal::Claim)
    }

    fn read_user(&self, claims: &Claims<'_>) -> Result<User, TokenRefusal> {
        let is_sub = self.names.user == "sub";
        let invalid_user = |if_sub, if_custom| TokenRefusal::Claim(if is_sub { if_sub } else { if_custom });
        let claim = claims.get(&self.names.user)?;
        let claim = claim.ok_or(invalid_user("sub is missing", "the one of jwt.user-claim is missing"))?;
        let name = parse_user_name(&claim).ok_or(invalid_user(
            "sub is neither text nor a whole number",
            "the one of jwt.user-claim is neither text nor a whole number",
        ))?;
        User::new(&name).ok_or(invalid_user(
            "sub is not 1 to 128 bytes without control characters",
            "the one of jwt.user-claim is not 1 to 128 bytes without control characters",
        ))
    }

    /// Reads the user and the kind of token without validating them, so that a refusal can name them.
    pub(super) fn describe(&self, signed: &SignatureCheckedClaims) -> Option<SignedToken> {
        let claims = Claims(RawJsonObject::read(std::str::from_utf8(&signed.json).ok()?)?);
        let user_in = |name| {
            let claim = claims.get(name).ok().flatten()?;
            User::new(&parse_user_name(&claim)?)
        };
        let kind = ["iss", "aud", "client_id", "azp"].map(|name| claims.0.get_non_null(name).unwrap_or_default());
        // Fall back to `sub`, because `jwt.user-claim` may be the misconfigured setting.
        Some(SignedToken { user: user_in(&self.names.user).or_else(|| user_in("sub"))?, kind: kind.join(",") })
    }

    fn accepts_audience(&self, aud: &Value) -> bool {
        let is_accepted =
            |value: &Value| value.as_str().is_some_and(|name| self.audiences.iter().any(|allowed| allowed == name));
        match aud.as_array() {
            Some(values) => values.iter().any(is_accepted),
            None => is_accepted(aud),
        }
    }
}

/// Timestamps from this value on are read as milliseconds. As seconds they would lie 30,000 years ahead, so a token
/// made with JavaScript's `Date.now()` would never expire.
const MILLIS_TIMESTAMP_MIN: f64 = 1e12;

/// Parses seconds since the Unix epoch. A negative number counts as 0, which is also in the past. An overly large one
/// counts as the maximum time, which never comes.
pub fn parse_claim_timestamp(value: &Value) -> Option<Duration> {
    let number = value.as_f64()?.max(0.0);
    let seconds = if number < MILLIS_TIMESTAMP_MIN { number } else { number / 1000.0 };
    Some(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

/// Reads the member `name` as the user data that others may see: an object or a string. Any other value counts as
/// `null`, because an invalid picture or status must not lock the user out. `None` if there is no such member.
pub fn extract_user_info(object: &RawJsonObject, name: Option<&str>) -> Option<String> {
    let info = json::minify_json(object.get(name?)?);
    let is_valid =
        info.starts_with(['{', '"']) && info.len() <= USER_INFO_BYTES_MAX && !json::is_nested_too_deep(&info);
    Some(if is_valid { info } else { "null".to_owned() })
}

/// Reads a user name. An integer counts as its digits, because database ids are numbers: `42` and `"42"` are the same
/// user.
pub fn parse_user_name(value: &Value) -> Option<String> {
    match value {
        Value::String(name) => Some(name.clone()),
        Value::Number(id) if id.is_i64() || id.is_u64() => Some(id.to_string()),
        _ => None,
    }
}
