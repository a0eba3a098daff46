//! Extracts the parts of a client's credentials that stay the same from one attempt to the next. By them, a node
//! recognises a client that names no session.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use http::HeaderMap;

use crate::json::RawJsonObject;

#[derive(Hash)]
pub struct StableCredentials<'a> {
    auth: Cow<'a, str>,
    authorization: Cow<'a, str>,
    cookie: &'a str,
    pub forwarded_for: &'a str,
}

impl<'a> StableCredentials<'a> {
    /// `auth` is the JSON in the client's CONNECT.
    pub fn new(auth: &'a str, headers: &'a HeaderMap) -> Self {
        let token = RawJsonObject::read(auth).and_then(|auth| auth.get_non_null("token"));
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let authorization = header("authorization");
        Self {
            auth: token.and_then(subject_of).map_or(auth.into(), Cow::Owned),
            authorization: subject_of(authorization).map_or(authorization.into(), Cow::Owned),
            cookie: header("cookie"),
            forwarded_for: header("x-forwarded-for"),
        }
    }

    pub fn parts(&self) -> [&str; 4] {
        [&self.auth, &self.authorization, self.cookie, self.forwarded_for]
    }
}

/// The unverified `sub` of a JWT. It is used in place of the token, because a client may fetch a new one per attempt.
fn subject_of(token: &str) -> Option<String> {
    let claims = String::from_utf8(BASE64.decode(token.split('.').nth(1)?).ok()?).ok()?;
    Some(RawJsonObject::read(&claims)?.get_non_null("sub")?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts_of(auth: &str, cookie: &'static str) -> [String; 4] {
        let headers = HeaderMap::from_iter([(http::header::COOKIE, cookie.parse().unwrap())]);
        StableCredentials::new(auth, &headers).parts().map(str::to_owned)
    }

    #[test]
    fn new_token_of_the_same_user_has_the_same_parts() {
        let token = |user: &str, exp: u32| {
            format!(r#"{{"token":"e30.{}.c2ln"}}"#, BASE64.encode(format!(r#"{{"sub":"{user}","exp":{exp}}}"#)))
        };
        assert_eq!(parts_of(&token("ada", 1), ""), parts_of(&token("ada", 2), ""));
        assert_ne!(parts_of(&token("ada", 1), ""), parts_of(&token("bob", 1), ""));
        assert_ne!(parts_of("{}", "login=1"), parts_of("{}", "login=2"));
        assert_ne!(parts_of(r#"{"token":"a"}"#, ""), parts_of(r#"{"token":"b"}"#, ""));
    }
}
