//! Verifies and creates signed tokens (JWTs) in their compact form, `header.claims.signature` (RFC 7515, 7.1).

use std::fmt;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use super::{jwk, token_key::TokenKey};
use crate::limits::outcomes::ClientCause;

#[doc(hidden)]
pub use crate::aliases::auth_token::*;

/// Why a token is refused. Clients see this, so it never quotes the token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenRefusal {
    /// The client sent no token at all.
    Missing,
    Malformed,
    /// The client sent a web page or an error message instead of a token. Its token server may be down only briefly.
    NoToken,
    /// The cluster time and the wall clock disagree on whether the token is valid.
    Clocks,
    Algorithm,
    UnknownKey,
    /// A URL that may have the token's key is not responding.
    NoKeys,
    Signature,
    Expired,
    Early,
    Issuer,
    Audience,
    /// The token names an audience, but the server does not know its own (`jwt.audience` is empty).
    NoAudience,
    Namespace,
    /// A claim is invalid. The text says which one and why.
    Claim(&'static str),
}

impl fmt::Display for TokenRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "no token",
            Self::Malformed => "malformed token",
            Self::NoToken => "a page or an error message instead of a token",
            Self::Clocks => "the clocks of the servers disagree whether the token is valid",
            Self::Algorithm => "wrong algorithm",
            Self::UnknownKey => "unknown key",
            Self::NoKeys => "the keys that tokens are signed with cannot be read now",
            Self::Signature => "wrong signature",
            Self::Expired => "token expired",
            Self::Early => "token not valid yet",
            Self::Issuer => "wrong issuer",
            Self::Audience => "wrong audience",
            Self::NoAudience => "wrong audience: the server has no jwt.audience",
            Self::Namespace => "wrong namespace",
            Self::Claim(what) => return write!(f, "bad claim: {what}"),
        })
    }
}

impl TokenRefusal {
    /// True if the same client may be admitted on a retry.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::NoKeys | Self::NoToken | Self::Clocks)
    }

    /// The cause that this refusal is counted under. `ClientCause::NoToken` corresponds to `Self::Missing`.
    pub(crate) fn cause(&self) -> ClientCause {
        match self {
            Self::Missing => ClientCause::NoToken,
            Self::Malformed | Self::NoToken => ClientCause::Malformed,
            Self::NoKeys => ClientCause::Keys,
            Self::Algorithm | Self::UnknownKey | Self::Signature => ClientCause::Signature,
            Self::Clocks | Self::Expired | Self::Early => ClientCause::Expired,
            Self::Issuer => ClientCause::Issuer,
            Self::Audience | Self::NoAudience => ClientCause::Audience,
            Self::Namespace => ClientCause::Rights,
            Self::Claim(_) => ClientCause::Claim,
        }
    }
}

#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
    /// Extensions that a server must understand. This server understands none, so it refuses tokens that name any.
    crit: Option<IgnoredAny>,
}

/// Checks a token's signature, and returns its claims as JSON.
///
/// # Errors
/// If the token is malformed, or none of the keys signed it.
pub fn verify_token_signature<'k>(
    token: &str,
    keys: impl Iterator<Item = &'k TokenKey>,
) -> Result<Vec<u8>, TokenRefusal> {
    verify_token_with_signer(token, keys).map(|(claims, _)| claims)
}

/// Like [`verify_token_signature`], but also returns the key that signed the token.
pub fn verify_token_with_signer<'k>(
    token: &str,
    keys: impl Iterator<Item = &'k TokenKey>,
) -> Result<(Vec<u8>, &'k TokenKey), TokenRefusal> {
    // Many Socket.IO examples put `Bearer TOKEN` into `auth`, as in the HTTP header.
    let token = token.trim();
    let token = match token.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim_start(),
        _ => token,
    };
    let is_page_or_error_message = token.contains(|c: char| c.is_whitespace() || matches!(c, '<' | '{'));
    if is_page_or_error_message {
        return Err(TokenRefusal::NoToken);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenRefusal::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(TokenRefusal::Malformed)?;
    let decode = |part: &str| BASE64.decode(part).map_err(|_| TokenRefusal::Malformed);
    let header = decode(header)?;
    let claims = decode(claims)?;
    let signature = decode(signature)?;
    let header: TokenHeader = serde_json::from_slice(&header).map_err(|_| TokenRefusal::Malformed)?;
    if header.crit.is_some() {
        return Err(TokenRefusal::Malformed);
    }
    let algorithm = jwk::canonical_jwt_algorithm(&header.alg);
    let compatible: Vec<&TokenKey> = keys.filter(|key| key.accepts_algorithm(algorithm)).collect();
    if compatible.is_empty() {
        return Err(TokenRefusal::Algorithm);
    }
    // A key from a PEM file has no id, and may be the one that the token names.
    let matches_kid = |key: &TokenKey| key.id.is_none() || header.kid.is_none() || key.id == header.kid;
    let mut candidates = compatible.into_iter().filter(|key| matches_kid(key)).peekable();
    if candidates.peek().is_none() {
        return Err(TokenRefusal::UnknownKey);
    }
    let signer = candidates.find(|key| key.has_signed(algorithm, signed.as_bytes(), &signature));
    signer.map(|key| (claims, key)).ok_or(TokenRefusal::Signature)
}

pub(super) fn unverified_claims(token: &str) -> Option<Vec<u8>> {
    BASE64.decode(token.split('.').nth(1)?).ok()
}

/// Returns `None` if the private half of `key` is not known.
pub fn create(key: &TokenKey, claims: &serde_json::Value) -> Option<String> {
    let mut header = json!({ "alg": key.algorithm(), "typ": "JWT" });
    if let Some(id) = &key.id {
        header["kid"] = id.as_str().into();
    }
    let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
    let signature = key.sign(signed.as_bytes())?;
    Some(format!("{signed}.{}", BASE64.encode(signature)))
}
