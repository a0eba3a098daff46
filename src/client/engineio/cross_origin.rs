//! Lets an application decide whether a cross-origin page may read a long-polling handshake (CORS).
//!
//! Only the handshake needs a decision, because a page that cannot read it has no id for further requests.

use std::{net::SocketAddr, sync::Arc};

use futures_util::future::BoxFuture;
use http::{HeaderMap, header, request::Parts};
use serde::Deserialize;

use crate::client::request::query_param;

/// Asks the application about a handshake from this address. Resolves to `None` if it makes no decision.
pub type CorsCheck = Arc<dyn Fn(&Parts, SocketAddr) -> BoxFuture<'static, Option<CorsDecision>> + Send + Sync>;

/// An application's decision on a cross-origin page, attached to the handshake and its response as an extension.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct CorsDecision {
    /// True if the page may read the response.
    pub origin: bool,
    /// True if it may do so even when it sent credentials.
    pub credentials: bool,
}

impl CorsDecision {
    /// Removes the headers that allow more than this decision.
    pub(in crate::client) fn restrict(self, headers: &mut HeaderMap) {
        if !self.origin {
            headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        }
        if !(self.origin && self.credentials) {
            headers.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
        }
    }
}

/// True if a client's first request is subject to CORS, meaning that it starts long-polling for a cross-origin page.
///
/// A browser sends no `Origin` with a same-origin GET, so a proxy that rewrites `Host` causes no refusal. Other clients
/// may name the server as their origin. `X-Forwarded-Host` is ignored, because a page can set it.
pub fn is_cross_origin_handshake(Parts { uri, headers, .. }: &Parts) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let Some(origin) = text("origin") else { return false };
    let is_foreign = match text("sec-fetch-site") {
        Some(site) => site != "same-origin",
        None => origin.split_once("://").is_none_or(|(_, authority)| Some(authority) != text("host")),
    };
    is_foreign && query_param(uri, "transport") != Some("websocket")
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn only_polling_of_a_foreign_page_is_subject_to_cors() {
        let foreign = ("origin", "https://other.example");
        let own = ("origin", "https://app.example");
        for (query, headers, expected) in [
            ("transport=polling", &[foreign][..], true),
            ("transport=polling", &[("origin", "null")], true),
            ("transport=polling&transport=websocket", &[foreign], true),
            ("transport=polling", &[foreign, ("x-forwarded-host", "other.example")], true),
            ("transport=polling", &[("origin", "http://app.example"), ("sec-fetch-site", "cross-site")], true),
            ("transport=polling", &[foreign, ("sec-fetch-site", "same-origin")], false),
            ("transport=polling", &[own], false),
            ("transport=polling", &[], false),
            ("transport=websocket", &[foreign], false),
        ] {
            let request = Request::get(format!("/socket.io/?{query}")).header("host", "app.example");
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let (parts, ()) = request.body(()).unwrap().into_parts();
            assert_eq!(is_cross_origin_handshake(&parts), expected, "{query} {headers:?}");
        }
    }
}
