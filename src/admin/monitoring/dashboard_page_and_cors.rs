//! The dashboard page, and CORS for its requests to other nodes.
//!
//! If the node that served the page is down, the page sends its requests to the other nodes, which requires CORS. A
//! node allows this only for pages served from an admin address of its own cluster.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use crate::{admin::common::handler_schemas::HtmlResponse, node::Node, web::dashboard_bundle};

/// `GET /`
pub async fn serve_dashboard(State(node): State<Arc<Node>>) -> HtmlResponse {
    let addresses = cluster_admin_addresses(&node);
    // Only plain addresses go into the content security policy: other characters could break out of it, and browsers
    // reject IPv6 there.
    let is_plain =
        |address: &&String| address.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':'));
    let plain_addresses: Vec<&str> = addresses.iter().filter(is_plain).map(String::as_str).collect();
    HtmlResponse(dashboard_bundle::DASHBOARD_PAGE.response(&plain_addresses.join(" ")))
}

/// Admin addresses of the cluster's nodes, as operators reach them.
fn cluster_admin_addresses(node: &Node) -> Vec<String> {
    moim_raft::internal::member_nodes(&node.store).into_iter().map(|node| node.info.admin).collect()
}

/// Returns the request's origin if it is an admin address of this cluster.
pub fn cluster_page_origin(node: &Node, headers: &HeaderMap) -> Option<HeaderValue> {
    let mut origins = headers.get_all(header::ORIGIN).iter();
    let origin = origins.next()?;
    let is_ambiguous = origins.next().is_some();
    if is_ambiguous {
        return None;
    }
    let must_be_secure = node.config.admin_tls.cert.is_some();
    let address = origin_host_port(origin.to_str().ok()?, must_be_secure)?;
    cluster_admin_addresses(node).iter().any(|admin| admin.eq_ignore_ascii_case(&address)).then(|| origin.clone())
}

/// Returns an origin's `host:port`. `None` if it is not an HTTP origin, or is unencrypted despite `must_be_secure`.
fn origin_host_port(origin: &str, must_be_secure: bool) -> Option<String> {
    let (rest, port) = match origin.strip_prefix("https://") {
        Some(rest) => (rest, 443),
        None if must_be_secure => return None,
        None => (origin.strip_prefix("http://")?, 80),
    };
    let has_port = rest.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    Some(if has_port { rest.to_owned() } else { format!("{rest}:{port}") })
}

pub fn is_preflight(method: &Method, headers: &HeaderMap) -> bool {
    *method == Method::OPTIONS && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

pub fn add_cors_headers(response: &mut Response, origin: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.append(header::VARY, HeaderValue::from_static("origin"));
}

pub fn preflight_response(origin: HeaderValue) -> Response {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST, DELETE"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, content-type, last-event-id"),
        (header::ACCESS_CONTROL_MAX_AGE, "600"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    add_cors_headers(&mut response, origin);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_converted_to_host_and_port() {
        let plain = |origin| origin_host_port(origin, false);
        let secure = |origin| origin_host_port(origin, true);
        assert_eq!(plain("http://127.0.0.1:3101").as_deref(), Some("127.0.0.1:3101"));
        assert_eq!(plain("https://a.example").as_deref(), Some("a.example:443"));
        assert_eq!(plain("http://[::1]").as_deref(), Some("[::1]:80"));
        assert_eq!((plain("null"), plain("file://")), (None, None));
        assert_eq!(secure("http://a.example:3100"), None, "an unencrypted page could have been altered in transit");
    }
}
