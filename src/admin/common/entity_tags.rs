//! Entity tags and conditional requests (RFC 9110, 13.1), for a JSON value that may be absent.
//!
//! A tag is a digest of the value, so it is the same on every node and survives a restore or an import.

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, StatusCode, header};
use moim_raft::command::bytes_to_url_safe_chars;
use schemars::SchemaGenerator;
use sha2::{Digest, Sha256};

use super::{
    handler_schemas::{ContentSpec, HandlerResponse},
    request_response::AdminFailure,
};

const TAG_CHARS: usize = 22;

/// The tag of a value, with its quotes.
pub fn entity_tag(json: Option<&str>) -> String {
    let digest = Sha256::digest(json.unwrap_or("null"));
    format!("\"{}\"", bytes_to_url_safe_chars(&digest[..TAG_CHARS]))
}

pub fn is_conditional(headers: &HeaderMap) -> bool {
    headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH)
}

/// True if `If-Match` and `If-None-Match` allow a request to replace this value.
pub fn are_conditions_met(headers: &HeaderMap, json: Option<&str>) -> bool {
    matches(headers, header::IF_MATCH, json).unwrap_or(true)
        && !matches(headers, header::IF_NONE_MATCH, json).unwrap_or(false)
}

/// `None` without the header. A tag also matches without its quotes, which shells drop, or marked as weak, as proxies
/// that compress responses do.
fn matches(headers: &HeaderMap, name: HeaderName, json: Option<&str>) -> Option<bool> {
    let current = entity_tag(json);
    let is_match = |tag: &str| match tag.trim() {
        "*" => json.is_some(),
        tag => tag.trim_start_matches("W/").trim_matches('"') == current.trim_matches('"'),
    };
    let lists = headers.get_all(&name).iter().filter_map(|list| list.to_str().ok());
    headers.contains_key(&name).then(|| lists.flat_map(|list| list.split(',')).any(is_match))
}

pub fn precondition_failed() -> AdminFailure {
    let why = "the room's data is not what If-Match or If-None-Match expects; read it again, and repeat your change";
    AdminFailure::new(StatusCode::PRECONDITION_FAILED, "precondition_failed", why)
}

/// A response with an `ETag` header.
pub struct Tagged<T>(pub String, pub T);

impl<T: IntoResponse> IntoResponse for Tagged<T> {
    fn into_response(self) -> Response {
        ([(header::ETAG, self.0)], self.1).into_response()
    }
}

impl<T: HandlerResponse> HandlerResponse for Tagged<T> {
    fn content(schemas: &mut SchemaGenerator) -> ContentSpec {
        T::content(schemas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_tags_in_every_common_form() {
        let tag = entity_tag(Some("1"));
        let (bare, weak, listed) = (tag.trim_matches('"'), format!("W/{tag}"), format!("\"other\", {tag}"));
        for (name, value, for_one, for_two, for_none) in [
            (header::IF_MATCH, &*tag, true, false, false),
            (header::IF_MATCH, bare, true, false, false),
            (header::IF_MATCH, &weak, true, false, false),
            (header::IF_MATCH, &listed, true, false, false),
            (header::IF_MATCH, &entity_tag(None), false, false, true),
            (header::IF_MATCH, "*", true, true, false),
            (header::IF_MATCH, "", false, false, false),
            (header::IF_NONE_MATCH, "*", false, false, true),
            (header::IF_NONE_MATCH, &tag, false, true, true),
        ] {
            let headers = HeaderMap::from_iter([(name, value.parse().unwrap())]);
            let actual = [Some("1"), Some("2"), None].map(|json| are_conditions_met(&headers, json));
            assert_eq!(actual, [for_one, for_two, for_none], "{headers:?}");
        }
    }
}
