//! Checks whether a web page's origin may connect.
//!
//! A browser sends the `Origin` of a page with its requests, and lets the page read a response only if the response
//! allows that origin (CORS). Browsers make no such check for a WebSocket, so the server refuses the upgrade itself.
//! Clients that are not browsers send no `Origin`, or one of the server itself, and are allowed.
//!
//! In the `origins` setting, `*` allows every page, and a list allows its entries plus the server's own origin. The
//! entry `loopback` stands for every page that comes from its visitor's own machine.
//!
//! An allowed page may send credentials (`withCredentials`). For the chat this is safe even with `*`, because a WebSocket
//! carries cookies anyway, and the settings reject `*` if cookies identify clients. A worker application may rely on
//! CORS, so its `cors` option decides unless `origins` is set.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use crate::{client::engineio::cross_origin::CorsDecision, limits::log_throttle::LogThrottle};

/// URL schemes of pages: on the web, in the web view of an app, and in a browser extension.
const ORIGIN_URL_SCHEMES: [&str; 10] = [
    "https",
    "http",
    "capacitor",
    "ionic",
    "tauri",
    "app",
    "vscode-webview",
    "chrome-extension",
    "moz-extension",
    "safari-web-extension",
];
pub const LOOPBACK_ORIGINS: &str = "loopback";
/// The origin that Electron and the WebSocket client of ESP32 boards send.
const FILE_ORIGIN: &str = "file://";

/// How long a browser may cache a preflight response, in seconds.
const PREFLIGHT_MAX_AGE: &str = "600";

const LOGGED_ORIGIN_CHARS_MAX: usize = 100;

/// The `origins` setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedOrigins {
    #[default]
    Any,
    /// Allowed origins as browsers send them, such as `https://chat.example`.
    Listed(Vec<String>),
    /// Only `loopback`, for a server that other machines cannot reach. Any website can point its name at 127.0.0.1 (DNS
    /// rebinding), so a page with another name is its own only if it came through a proxy, on HTTPS or on port 80.
    Loopback,
}

#[derive(Debug, PartialEq, Eq)]
pub enum OriginVerdict {
    /// The request is allowed. These headers are added to its response.
    Allowed(HeaderMap),
    Refused,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SameOriginCheckContext {
    /// True if a trusted balancer sent the headers. Its `X-Forwarded-Host` then also counts as this server's host.
    pub via_balancer: bool,
    /// True if this server terminates the connection's TLS.
    pub is_tls: bool,
}

impl AllowedOrigins {
    /// # Errors
    /// Fails if an entry is not an origin, or if `*` is combined with other entries.
    pub fn new(texts: &[String]) -> Result<Self, String> {
        if texts.iter().any(|text| text == "*") {
            return match texts {
                [_] => Ok(Self::Any),
                _ => Err("`*` allows every origin, so it cannot be combined with others".to_owned()),
            };
        }
        texts.iter().map(|text| normalize_origin(text)).collect::<Result<_, _>>().map(Self::Listed)
    }

    pub fn check(&self, headers: &HeaderMap, context: SameOriginCheckContext) -> OriginVerdict {
        let Some(origin) = headers.get(header::ORIGIN) else { return OriginVerdict::Allowed(HeaderMap::new()) };
        if !self.allows(origin, headers, context) {
            return OriginVerdict::Refused;
        }
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()),
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
            (header::VARY, HeaderValue::from_static("Origin")),
        ];
        OriginVerdict::Allowed(headers.into_iter().collect())
    }

    fn allows(&self, origin: &HeaderValue, headers: &HeaderMap, context: SameOriginCheckContext) -> bool {
        let text = || with_http_scheme(&origin.to_str().unwrap_or_default().to_ascii_lowercase());
        let is_loopback = |text: &str| text.split_once("://").is_some_and(|(_, authority)| is_loopback_host(authority));
        match self {
            Self::Any => true,
            Self::Loopback => {
                let text = text();
                let may_be_direct = text.strip_prefix("http://").is_some_and(|authority| authority.contains(':'));
                is_loopback(&text) || (!may_be_direct && is_same_origin(&text, headers, context))
            }
            Self::Listed(listed) => {
                let text = text();
                let matches =
                    |entry: &String| if entry == LOOPBACK_ORIGINS { is_loopback(&text) } else { *entry == text };
                listed.iter().any(matches) || is_same_origin(&text, headers, context)
            }
        }
    }
}

/// Normalizes a configured origin to the form that browsers send: in lower case, without a trailing slash, and without
/// the default port of its scheme.
fn normalize_origin(text: &str) -> Result<String, String> {
    let lower = with_http_scheme(&text.to_ascii_lowercase());
    if lower == LOOPBACK_ORIGINS {
        return Ok(lower);
    }
    if lower.trim_end_matches('/') == FILE_ORIGIN.trim_end_matches('/') {
        return Ok(FILE_ORIGIN.to_owned());
    }
    let not_an_origin =
        || format!("{text:?} is not an origin; use the form https://chat.example or http://localhost:5173");
    let Some((scheme, rest)) = lower.split_once("://").filter(|(scheme, _)| ORIGIN_URL_SCHEMES.contains(scheme)) else {
        return Err(not_an_origin());
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if !authority.is_ascii() {
        return Err(format!(
            "{text:?} has letters that browsers send as xn--…: open the page, and copy `location.origin` from the \
             browser's console"
        ));
    }
    if !is_url_authority(authority) {
        return Err(not_an_origin());
    }
    Ok(format!("{scheme}://{}", strip_default_port(scheme, authority)))
}

/// Replaces a `ws` or `wss` scheme with `http` or `https`. Some non-browser clients, such as Swift's, send their
/// WebSocket's scheme.
fn with_http_scheme(origin: &str) -> String {
    match origin.strip_prefix("ws") {
        Some(rest) if rest.starts_with("://") || rest.starts_with("s://") => format!("http{rest}"),
        _ => origin.to_owned(),
    }
}

/// True for a host, with or without a port. False for a pattern such as `*.example`.
fn is_url_authority(text: &str) -> bool {
    let is_bare_ipv6_address = text.ends_with(']');
    let (host, is_port_valid) = match text.rsplit_once(':') {
        Some((host, port)) if !is_bare_ipv6_address => (host, port.parse::<u16>().is_ok()),
        _ => (text, true),
    };
    is_port_valid && !host.is_empty() && !host.contains(['/', '*', '?', '#', '@', ' '])
}

pub(crate) fn is_loopback_host(authority: &str) -> bool {
    let is_port = |port: &str| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit());
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if is_port(port) => host,
        _ => authority,
    };
    let v6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match v6 {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok_and(|address| address.is_loopback()),
        None => {
            host.eq_ignore_ascii_case("localhost")
                || host.parse::<std::net::Ipv4Addr>().is_ok_and(|address| address.is_loopback())
        }
    }
}

/// Removes the default port of a scheme. Browsers leave it out, but people and proxies write it.
fn strip_default_port<'a>(scheme: &str, authority: &'a str) -> &'a str {
    let port = match scheme {
        "https" => ":443",
        "http" => ":80",
        _ => return authority,
    };
    authority.strip_suffix(port).unwrap_or(authority)
}

/// True if the page's host and port are the ones that the request was sent to. The scheme may differ, because a proxy
/// may terminate TLS. But if the client speaks TLS directly to this server, a plain HTTP page is cross-origin, because
/// the page may have been tampered with in transit.
fn is_same_origin(origin: &str, headers: &HeaderMap, context: SameOriginCheckContext) -> bool {
    let (scheme, authority) = origin.split_once("://").unwrap_or_default();
    let has_direct_tls = context.is_tls && !context.via_balancer;
    if has_direct_tls && scheme != "https" {
        return false;
    }
    let forwarded = if context.via_balancer { headers.get("x-forwarded-host") } else { None };
    let mut hosts = headers.get(header::HOST).into_iter().chain(forwarded).filter_map(|host| host.to_str().ok());
    !authority.is_empty() && hosts.any(|host| authority.eq_ignore_ascii_case(strip_default_port(scheme, host)))
}

/// Restricts a response's CORS headers according to the worker application's decision, if there is one.
pub(super) fn apply_worker_decision<B>(response: &Response<B>, headers: &mut HeaderMap) {
    let Some(decision) = response.extensions().get::<CorsDecision>() else { return };
    if !decision.origin {
        let advice = "allow it in your app's cors option, or in the origins setting";
        log_refusal(headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN), advice);
    }
    decision.restrict(headers);
}

pub(super) fn log_refused_origin(headers: &HeaderMap) {
    log_refusal(headers.get(header::ORIGIN), "add it to the origins setting");
}

/// Logs the origin of a refused page, because browsers do not show the page's developer the reason.
fn log_refusal(origin: Option<&HeaderValue>, advice: &str) {
    static ORIGIN_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(3600));
    let origin = origin.and_then(|origin| origin.to_str().ok()).unwrap_or_default();
    let origin: String = origin.chars().take(LOGGED_ORIGIN_CHARS_MAX).collect();
    if ORIGIN_LOG_THROTTLE.is_due(&origin) {
        tracing::warn!("a page from {origin:?} may not connect: if it is yours, {advice}");
    }
}

pub fn preflight_response<B, A: Default>(request: &Request<B>) -> Option<Response<A>> {
    if request.method() != Method::OPTIONS || !request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut response = Response::new(A::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET,POST"));
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(PREFLIGHT_MAX_AGE));
    if let Some(wanted) = request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    /// Returns the response's `Allow-Origin` and `Allow-Credentials`, with `-` for a missing header. `None` if refused.
    fn cors_headers_for_origin(setting: &[&str], origin: Option<&'static str>) -> Option<String> {
        let origins =
            AllowedOrigins::new(&setting.iter().map(ToString::to_string).collect::<Vec<_>>()).expect("a setting");
        let mut headers: HeaderMap =
            [(header::HOST, HeaderValue::from_static("chat.example:3000"))].into_iter().collect();
        headers.extend(origin.map(|origin| (header::ORIGIN, HeaderValue::from_static(origin))));
        let OriginVerdict::Allowed(allowed) = origins.check(&headers, SameOriginCheckContext::default()) else {
            return None;
        };
        let text = |name| allowed.get(name).map_or("-", |value| value.to_str().expect("ASCII"));
        Some(format!(
            "{} {}",
            text(header::ACCESS_CONTROL_ALLOW_ORIGIN),
            text(header::ACCESS_CONTROL_ALLOW_CREDENTIALS)
        ))
    }

    #[test]
    fn every_page_may_connect_unless_some_are_listed() {
        for origin in ["http://localhost:5173", "https://evil.example", "null"] {
            assert_eq!(cors_headers_for_origin(&["*"], Some(origin)), Some(format!("{origin} true")));
        }
        let listed = ["https://app.example", "http://LOCALHOST:5173", "capacitor://localhost"];
        for (origin, allowed) in [
            ("https://app.example", Some("https://app.example true")),
            ("http://localhost:5173", Some("http://localhost:5173 true")),
            // The web view of a phone app.
            ("capacitor://localhost", Some("capacitor://localhost true")),
            ("ionic://localhost", None),
            // The page that the server itself serves, also behind a proxy that terminates TLS.
            ("https://chat.example:3000", Some("https://chat.example:3000 true")),
            ("https://chat.example", None),
            ("https://app.example.evil.example", None),
            ("http://app.example", None),
            // The WebSocket of Swift's client.
            ("wss://chat.example:3000", Some("wss://chat.example:3000 true")),
            ("ws://localhost:5173", Some("ws://localhost:5173 true")),
            ("file://", None),
            ("null", None),
            ("", None),
        ] {
            assert_eq!(cors_headers_for_origin(&listed, Some(origin)).as_deref(), allowed, "{origin}");
        }
        assert_eq!(cors_headers_for_origin(&listed, None).as_deref(), Some("- -"), "no browser");
    }

    #[test]
    fn loopback_allows_only_pages_from_the_visitors_machine() {
        for origin in ["http://localhost:5173", "http://127.0.0.2", "https://[::1]:8443", "ws://LOCALHOST:3000"] {
            assert!(cors_headers_for_origin(&["loopback"], Some(origin)).is_some(), "{origin}");
        }
        for origin in ["http://localhost.example", "http://127.0.0.1.example", "http://10.0.0.1", "null", "loopback"] {
            assert_eq!(cors_headers_for_origin(&["loopback"], Some(origin)), None, "{origin}");
        }
    }

    #[test]
    fn configured_origin_is_normalized() {
        for (written, sent) in [
            ("https://app.example/", "https://app.example"),
            ("HTTPS://App.Example:443", "https://app.example"),
            ("http://app.example:80/", "http://app.example"),
            ("http://[::1]:5173", "http://[::1]:5173"),
            ("http://[::1]", "http://[::1]"),
            ("https://app.example:80", "https://app.example:80"),
            ("wss://app.example", "https://app.example"),
            ("file://", "file://"),
            ("app://chat", "app://chat"),
            ("vscode-webview://1a2b", "vscode-webview://1a2b"),
        ] {
            assert_eq!(cors_headers_for_origin(&[written], Some(sent)), Some(format!("{sent} true")), "{written}");
        }
    }

    #[test]
    fn default_port_that_a_proxy_writes_into_host_is_ignored() {
        let headers = |host: &'static str| {
            [
                (header::HOST, HeaderValue::from_static(host)),
                (header::ORIGIN, HeaderValue::from_static("https://chat.example")),
            ]
        };
        let is_allowed = |host| {
            AllowedOrigins::Listed(Vec::new())
                .check(&headers(host).into_iter().collect(), SameOriginCheckContext::default())
                != OriginVerdict::Refused
        };
        assert!(is_allowed("chat.example:443"));
        assert!(!is_allowed("chat.example:80"), "not the default port of HTTPS");
        assert!(!is_allowed("chat.example:8443"));
    }

    #[test]
    fn forwarded_host_counts_only_from_a_trusted_balancer() {
        let origins = AllowedOrigins::new(&["https://app.example".to_owned()]).expect("a setting");
        let headers =
            [("origin", "https://chat.example"), ("host", "10.0.0.1:3000"), ("x-forwarded-host", "chat.example")];
        let headers = headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let headers: HeaderMap = headers.into_iter().collect();
        assert_eq!(origins.check(&headers, SameOriginCheckContext::default()), OriginVerdict::Refused);
        assert!(matches!(
            origins.check(&headers, SameOriginCheckContext { via_balancer: true, ..SameOriginCheckContext::default() }),
            OriginVerdict::Allowed(_)
        ));
    }

    #[test]
    fn http_page_is_cross_origin_if_this_server_terminates_tls() {
        let is_allowed = |origin, context| {
            let headers = [(header::HOST, HeaderValue::from_static("chat.example")), (header::ORIGIN, origin)];
            AllowedOrigins::Listed(Vec::new()).check(&headers.into_iter().collect(), context) != OriginVerdict::Refused
        };
        let allowed_pages = |context: SameOriginCheckContext| {
            ["http://chat.example", "https://chat.example", "wss://chat.example"]
                .map(|origin| is_allowed(HeaderValue::from_static(origin), context))
        };
        assert_eq!(allowed_pages(SameOriginCheckContext { is_tls: true, via_balancer: false }), [false, true, true]);
        assert_eq!(allowed_pages(SameOriginCheckContext { is_tls: true, via_balancer: true }), [true; 3]);
        assert_eq!(allowed_pages(SameOriginCheckContext { is_tls: false, via_balancer: false }), [true; 3]);
    }

    #[test]
    fn invalid_origin_is_refused_with_an_example() {
        for wrong in [
            "app.example",
            "https://",
            "https:///",
            "https://app.example/chat",
            "https://app.example//",
            "https://app.example:",
            "https://app.example:*",
            "https://*.example",
            "ftp://app.example",
        ] {
            let why = AllowedOrigins::new(&[wrong.to_owned()]).expect_err(wrong);
            assert!(why.contains("https://chat.example"), "{why}");
        }
        let why = AllowedOrigins::new(&["https://모임.example".to_owned()]).expect_err("letters that no browser sends");
        assert!(why.contains("xn--"), "{why}");
        assert!(AllowedOrigins::new(&["*".to_owned(), "https://app.example".to_owned()]).is_err());
    }
}
