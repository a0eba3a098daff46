//! Origins: checks whether a web page may connect.
//!
//! A browser sends the `Origin` of a page with its requests, and lets the page read a response only if the response
//! allows that origin (CORS). Browsers make no such check for a WebSocket, so the server refuses the upgrade itself.
//! Clients that are not browsers send no `Origin`, or one of the server itself, and are allowed.
//!
//! | setting | response to a page |
//! | --- | --- |
//! | `*` | every page may read it, without credentials (cookies) |
//! | a list | a page may read it, with credentials, if its origin is listed or is the server's own |

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use crate::limits::seldom::Seldom;

/// URL schemes of pages: on the web, in the web view of an app, and in a browser extension.
const SCHEMES: [&str; 10] = [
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
/// Origin of files, as Electron and the WebSocket of ESP32 boards send it.
const FILES: &str = "file://";

/// Seconds for which a browser may cache the response to a preflight.
const REMEMBERED: &str = "600";

/// Largest number of characters of an origin that are logged.
const REPORTED_MAX: usize = 100;

/// The setting `origins`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedOrigins {
    #[default]
    Any,
    /// Allowed origins as browsers send them, such as `https://chat.example`.
    Listed(Vec<String>),
}

/// Result of the origin check of one request.
#[derive(Debug, PartialEq, Eq)]
pub enum Judged {
    /// The request is allowed. These headers are added to its response.
    Allowed(HeaderMap),
    /// The page's origin may not connect.
    Refused,
}

/// Facts about a request's connection that the same-origin check needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Way {
    /// True if a trusted balancer sent the headers. The host in its `X-Forwarded-Host` counts as the server's own, too.
    pub is_proxied: bool,
    /// True if this server terminates the connection's TLS.
    pub is_tls: bool,
}

impl AllowedOrigins {
    /// # Errors
    /// When a text is not an origin, or when `*` is not the only text.
    pub fn new(texts: &[String]) -> Result<Self, String> {
        if texts.iter().any(|text| text == "*") {
            return match texts {
                [_] => Ok(Self::Any),
                _ => Err("`*` allows every origin, so nothing stands beside it".to_owned()),
            };
        }
        texts.iter().map(|text| read(text)).collect::<Result<_, _>>().map(Self::Listed)
    }

    /// Checks the origin of a request.
    pub fn judge(&self, headers: &HeaderMap, way: Way) -> Judged {
        let Some(origin) = headers.get(header::ORIGIN) else { return Judged::Allowed(HeaderMap::new()) };
        let Self::Listed(listed) = self else {
            return Judged::Allowed(
                [(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"))].into_iter().collect(),
            );
        };
        let text = of_page(&origin.to_str().unwrap_or_default().to_ascii_lowercase());
        if !listed.contains(&text) && !is_own(&text, headers, way) {
            return Judged::Refused;
        }
        let headers = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()),
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
            (header::VARY, HeaderValue::from_static("Origin")),
        ];
        Judged::Allowed(headers.into_iter().collect())
    }
}

/// Normalizes a configured origin to the form that browsers send: in lower case, without a trailing slash, and without
/// the default port of its scheme.
fn read(text: &str) -> Result<String, String> {
    let lower = of_page(&text.to_ascii_lowercase());
    if lower.trim_end_matches('/') == FILES.trim_end_matches('/') {
        return Ok(FILES.to_owned());
    }
    let parts = lower.split_once("://").filter(|(scheme, _)| SCHEMES.contains(scheme));
    let parts = parts.map(|(scheme, rest)| (scheme, rest.strip_suffix('/').unwrap_or(rest)));
    match parts {
        Some((_, authority)) if !authority.is_ascii() => Err(format!(
            "{text:?} has letters that browsers send as xn--…: open the page, and copy what `location.origin` is in the \
             browser's console"
        )),
        Some((scheme, authority)) if is_authority(authority) => {
            Ok(format!("{scheme}://{}", without_port(scheme, authority)))
        }
        _ => Err(format!("{text:?} is no origin, which is written like https://chat.example or http://localhost:5173")),
    }
}

/// Replaces the scheme `ws` or `wss` by `http` or `https`. Some clients that are not browsers, such as Swift's, send
/// the scheme of their WebSocket.
fn of_page(origin: &str) -> String {
    match origin.strip_prefix("ws") {
        Some(rest) if rest.starts_with("://") || rest.starts_with("s://") => format!("http{rest}"),
        _ => origin.to_owned(),
    }
}

/// True for a host, with or without a port. False for a pattern.
fn is_authority(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().is_ok()),
        _ => (text, true),
    };
    port && !host.is_empty() && !host.contains(['/', '*', '?', '#', '@', ' '])
}

/// Removes the default port of a scheme. Browsers leave it out, but people and proxies write it.
fn without_port<'a>(scheme: &str, authority: &'a str) -> &'a str {
    let port = match scheme {
        "https" => ":443",
        "http" => ":80",
        _ => return authority,
    };
    authority.strip_suffix(port).unwrap_or(authority)
}

/// True if a page comes from the host and port to which the request was sent. The scheme may differ, because a proxy
/// may terminate TLS. If this server terminates it, a page without TLS is cross-origin, because somebody may have
/// changed it in transit.
fn is_own(origin: &str, headers: &HeaderMap, way: Way) -> bool {
    let (scheme, authority) = origin.split_once("://").unwrap_or_default();
    if way.is_tls && !way.is_proxied && scheme != "https" {
        return false;
    }
    let forwarded = headers.get("x-forwarded-host").filter(|_| way.is_proxied);
    let hosts = headers.get(header::HOST).into_iter().chain(forwarded).filter_map(|host| host.to_str().ok());
    !authority.is_empty() && hosts.into_iter().any(|host| authority.eq_ignore_ascii_case(without_port(scheme, host)))
}

/// Logs the origin of a refused page, because browsers do not show the page's developer the reason.
pub(super) fn report(headers: &HeaderMap) {
    static PAGES: Seldom = Seldom::new(Duration::from_secs(3600));
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default();
    let origin: String = origin.chars().take(REPORTED_MAX).collect();
    if PAGES.is_due(&origin) {
        tracing::warn!("a page of {origin:?} may not connect: if it is yours, add that to the setting origins");
    }
}

/// The response to a preflight, with which a browser requests permission before it sends the real request. `None` for
/// any other request.
pub fn preflight<B, A: Default>(request: &Request<B>) -> Option<Response<A>> {
    if request.method() != Method::OPTIONS || !request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut response = Response::new(A::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET,POST"));
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(REMEMBERED));
    if let Some(wanted) = request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    fn judged(setting: &[&str], origin: Option<&'static str>) -> Option<String> {
        let origins =
            AllowedOrigins::new(&setting.iter().map(ToString::to_string).collect::<Vec<_>>()).expect("a setting");
        let mut headers: HeaderMap =
            [(header::HOST, HeaderValue::from_static("chat.example:3000"))].into_iter().collect();
        headers.extend(origin.map(|origin| (header::ORIGIN, HeaderValue::from_static(origin))));
        let Judged::Allowed(answer) = origins.judge(&headers, Way::default()) else { return None };
        let text = |name| answer.get(name).map_or("-", |value| value.to_str().expect("ASCII"));
        Some(format!(
            "{} {}",
            text(header::ACCESS_CONTROL_ALLOW_ORIGIN),
            text(header::ACCESS_CONTROL_ALLOW_CREDENTIALS)
        ))
    }

    #[test]
    fn every_page_may_connect_unless_some_are_listed() {
        for origin in ["http://localhost:5173", "https://evil.example", "null"] {
            assert_eq!(judged(&["*"], Some(origin)).as_deref(), Some("* -"));
        }
        let listed = ["https://app.example", "http://LOCALHOST:5173", "capacitor://localhost"];
        for (origin, answer) in [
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
            assert_eq!(judged(&listed, Some(origin)).as_deref(), answer, "{origin}");
        }
        assert_eq!(judged(&listed, None).as_deref(), Some("- -"), "no browser");
    }

    #[test]
    fn an_origin_is_taken_as_people_write_it() {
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
            assert_eq!(judged(&[written], Some(sent)), Some(format!("{sent} true")), "{written}");
        }
        // Some proxies always write the port into `Host`.
        let headers = |host: &'static str| {
            [
                (header::HOST, HeaderValue::from_static(host)),
                (header::ORIGIN, HeaderValue::from_static("https://chat.example")),
            ]
        };
        let own = |host| {
            AllowedOrigins::Listed(Vec::new()).judge(&headers(host).into_iter().collect(), Way::default())
                != Judged::Refused
        };
        assert_eq!(["chat.example:443", "chat.example:80", "chat.example:8443"].map(own), [true, false, false]);
    }

    #[test]
    fn a_balancer_may_say_under_which_name_it_was_asked() {
        let origins = AllowedOrigins::new(&["https://app.example".to_owned()]).expect("a setting");
        let headers =
            [("origin", "https://chat.example"), ("host", "10.0.0.1:3000"), ("x-forwarded-host", "chat.example")];
        let headers = headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let headers: HeaderMap = headers.into_iter().collect();
        assert_eq!(origins.judge(&headers, Way::default()), Judged::Refused);
        assert!(matches!(origins.judge(&headers, Way { is_proxied: true, ..Way::default() }), Judged::Allowed(_)));
    }

    #[test]
    fn a_page_without_tls_is_another_one_where_this_server_ends_it() {
        let judge = |origin, way| {
            let headers = [(header::HOST, HeaderValue::from_static("chat.example")), (header::ORIGIN, origin)];
            AllowedOrigins::Listed(Vec::new()).judge(&headers.into_iter().collect(), way) != Judged::Refused
        };
        let page = |is_tls, is_proxied| {
            ["http://chat.example", "https://chat.example", "wss://chat.example"]
                .map(|origin| judge(HeaderValue::from_static(origin), Way { is_proxied, is_tls }))
        };
        assert_eq!(
            [page(true, false), page(true, true), page(false, false)],
            [[false, true, true], [true; 3], [true; 3]]
        );
    }

    #[test]
    fn what_is_no_origin_is_refused_with_how_one_is_written() {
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
