//! Refuses unknown query keys. If a misspelled key were ignored, the caller would silently get the result of a
//! different query.

use axum::{
    extract::{MatchedPath, Query, Request},
    middleware::Next,
    response::Response,
};

use crate::admin::{common::request_response::AdminFailure, routes};

pub async fn refuse_unknown_query_keys(
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, AdminFailure> {
    if let Some(keys) = routes::find_admin_route(request.method(), path.as_str()).and_then(|route| route.query) {
        let Query(pairs): Query<Vec<(String, String)>> =
            Query::try_from_uri(request.uri()).map_err(|e| AdminFailure::bad_request(e.body_text()))?;
        check_query_keys(keys, pairs.iter().map(|(key, _)| key.as_str()))?;
    }
    Ok(next.run(request).await)
}

fn check_query_keys<'a>(allowed: &[&str], mut given: impl Iterator<Item = &'a str>) -> Result<(), AdminFailure> {
    let Some(unknown) = given.find(|key| !allowed.contains(key)) else { return Ok(()) };
    Err(AdminFailure::bad_request(match allowed {
        [] => format!("this route takes no query parameters, but {unknown:?} was given"),
        _ => format!("unknown query parameter {unknown:?}; this route accepts {}", allowed.join(", ")),
    }))
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    #[test]
    fn unknown_query_key_is_refused_and_known_keys_are_listed() {
        let check = |method: Method, path: &str, key: &str| {
            let keys = routes::find_admin_route(&method, path)
                .and_then(|route| route.query)
                .expect("the route lists its keys");
            check_query_keys(keys, [key].into_iter()).map_err(|e| e.message)
        };
        assert_eq!(check(Method::GET, "/v1/rooms", "prefix"), Ok(()));
        let why = check(Method::GET, "/v1/rooms", "prefx").unwrap_err();
        assert_eq!(why, "unknown query parameter \"prefx\"; this route accepts ns, prefix, limit, after, consistency");
        let why = check(Method::POST, "/v1/emit", "ns").unwrap_err();
        assert_eq!(why, "this route takes no query parameters, but \"ns\" was given");
    }
}
