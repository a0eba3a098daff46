//! Signs tokens for benchmark users, for servers that require authentication.

use std::{sync::Arc, time::Duration};

use moim_raft::user_file;
use serde_json::json;

use crate::auth::{self, TokenKey, key_file, token};

/// Longer than any run.
const BENCH_TOKEN_TTL: Duration = Duration::from_secs(24 * 3600);
/// Matches every benchmark room. Tokens grant these, so that benchmarks also work where rooms are private.
const BENCH_ROOMS: &str = "bench-*";

/// A signing key that has been checked by signing a test token.
#[derive(Clone)]
pub struct TokenSigner(Arc<TokenKey>);

impl TokenSigner {
    /// # Errors
    /// Fails if the file contains no key that can sign.
    pub fn open(path: &str) -> Result<Self, String> {
        let key = key_file::parse_key_file(&user_file::read(path.as_ref())?)?
            .into_iter()
            .find(|key| token::create(key, &json!({})).is_some());
        key.map(|key| Self(Arc::new(key))).ok_or_else(|| "expected a secret or a PEM private key".to_owned())
    }

    pub fn sign_token(&self, user: &str, audience: Option<&str>, issuer: Option<&str>) -> String {
        #[expect(clippy::disallowed_methods, reason = "dates a token")]
        let now = auth::now().as_secs();
        let mut claims =
            json!({ "sub": user, "rooms": [BENCH_ROOMS], "iat": now, "exp": now + BENCH_TOKEN_TTL.as_secs() });
        for (name, value) in [("aud", audience), ("iss", issuer)] {
            if let Some(value) = value {
                claims[name] = value.into();
            }
        }
        token::create(&self.0, &claims).unwrap_or_default()
    }
}
