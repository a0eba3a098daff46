//! Fingerprints a client's credentials, so that nodes can recognise a returning client that does not support recovery
//! and therefore names no session.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use http::HeaderMap;
use serde_json::value::RawValue;

use crate::{deploy::evidence::Fingerprint, json::RawJsonObject};

pub fn fingerprint(auth: Option<&RawValue>, headers: &HeaderMap) -> Fingerprint {
    let auth = auth.map_or("", RawValue::get);
    let token = RawJsonObject::read(auth).and_then(|auth| auth.get_non_null("token"));
    let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let authorization = header("authorization");
    Fingerprint::of(&[
        token.and_then(subject_of).as_deref().unwrap_or(auth),
        subject_of(authorization).as_deref().unwrap_or(authorization),
        header("cookie"),
        header("x-forwarded-for"),
    ])
}

/// The unverified `sub` of a JWT. It is used in place of the token, because a client may fetch a new one per attempt.
fn subject_of(token: &str) -> Option<String> {
    let claims = String::from_utf8(BASE64.decode(token.split('.').nth(1)?).ok()?).ok()?;
    Some(RawJsonObject::read(&claims)?.get_non_null("sub")?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint_of(auth: &str, cookie: &'static str) -> Fingerprint {
        let headers = HeaderMap::from_iter([(http::header::COOKIE, cookie.parse().unwrap())]);
        fingerprint(Some(&RawValue::from_string(auth.to_owned()).unwrap()), &headers)
    }

    #[test]
    fn new_token_of_the_same_user_has_the_same_fingerprint() {
        let token = |user: &str, exp: u32| {
            format!(r#"{{"token":"e30.{}.c2ln"}}"#, BASE64.encode(format!(r#"{{"sub":"{user}","exp":{exp}}}"#)))
        };
        assert_eq!(fingerprint_of(&token("ada", 1), ""), fingerprint_of(&token("ada", 2), ""));
        assert_ne!(fingerprint_of(&token("ada", 1), ""), fingerprint_of(&token("bob", 1), ""));
        assert_ne!(fingerprint_of("{}", "login=1"), fingerprint_of("{}", "login=2"));
        assert_ne!(fingerprint_of(r#"{"token":"a"}"#, ""), fingerprint_of(r#"{"token":"b"}"#, ""));
    }
}
