//! Lets a request name a room or user called `.` or `..`. HTTP clients remove these segments from a path, even when
//! encoded, so the caller writes `-` in the path and passes the name in the query: `/v1/rooms/-?name=..`.

use axum::extract::{Query, Request};
use http::{Uri, uri::PathAndQuery};

pub async fn fill_path_name_from_query(mut request: Request) -> Request {
    if let Some(filled) = uri_with_name_from_query(request.uri()) {
        *request.uri_mut() = filled;
    }
    request
}

/// Returns the rewritten URI, or `None` if it needs no change.
fn uri_with_name_from_query(uri: &Uri) -> Option<Uri> {
    let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    let (_, name) = pairs.into_iter().find(|(key, _)| key == "name")?;
    let (before, after) =
        uri.path().split_once("/-").filter(|(_, after)| after.is_empty() || after.starts_with('/'))?;
    let encoded_name: String = name.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let other_pairs: Vec<&str> = uri.query()?.split('&').filter(|pair| !pair.starts_with("name=")).collect();
    let path = format!("{before}/{encoded_name}{after}?{}", other_pairs.join("&"));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(path).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_from_the_query_replaces_the_dash_in_the_path() {
        let fill = |uri: &str| uri_with_name_from_query(&uri.parse().expect("a URI")).map(|uri| uri.to_string());
        let expected = |uri: &str| Some(uri.to_owned());
        assert_eq!(fill("/v1/rooms/-?name=.."), expected("/v1/rooms/%2E%2E?"));
        assert_eq!(
            fill("/v1/rooms/-/messages?limit=2&name=a%2Fb&ns=/"),
            expected("/v1/rooms/%61%2F%62/messages?limit=2&ns=/")
        );
        for unchanged in
            ["/v1/rooms/-", "/v1/rooms/a?name=b", "/v1/rooms/-a?name=b", "/v1/rooms?name=b", "/v1/rooms/-?ns=/"]
        {
            assert_eq!(fill(unchanged), None, "{unchanged}");
        }
    }
}
