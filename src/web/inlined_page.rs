//! A web page that is sent as one response, with all its scripts and styles inlined.
//!
//! The parts are separate files, which the HTML references as usual. They are sent together because two requests may
//! reach nodes of different versions during an upgrade.

use axum::{
    http::header,
    response::{IntoResponse, Response},
};
use moim_raft::command::bytes_to_url_safe_chars;

/// Replaced with a fresh nonce in each response.
const CSP_NONCE_PLACEHOLDER: &str = "{nonce}";

pub struct InlinedHtmlPage(String);

impl InlinedHtmlPage {
    /// Replaces the tags that reference the `parts` with their content. Each part is a file name and its text.
    pub fn new(html: &str, parts: &[(&str, &str)]) -> Self {
        let mut html = html.to_owned();
        for (name, text) in parts {
            html = if name.ends_with(".css") {
                let tag = format!("<link rel=\"stylesheet\" href=\"{name}\">");
                let inlined = format!("<style nonce=\"{CSP_NONCE_PLACEHOLDER}\">\n{text}</style>");
                html.replace(&tag, &inlined)
            } else {
                let tag = format!("<script src=\"{name}\"></script>");
                // `sourceURL` makes browser tools show the script under its file name.
                let inlined = format!(
                    "<script nonce=\"{CSP_NONCE_PLACEHOLDER}\">\n{text}\n//# sourceURL=/moim/{name}\n</script>"
                );
                html.replace(&tag, &inlined)
            };
        }
        Self(html)
    }

    /// Serves the page with its content security policy. `connect` lists the addresses, besides the page's origin, that
    /// its scripts may connect to. The response is never cached, because an old version's page must not outlive its
    /// server.
    pub fn response(&self, connect: &str) -> Response {
        let mut random = [0; 24];
        // The nonce must be unguessable, because it blocks scripts that users inject through their messages.
        getrandom::fill(&mut random).expect("the operating system has a random generator");
        let nonce = bytes_to_url_safe_chars(&random);
        let policy = format!(
            "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; img-src data:; \
             connect-src 'self' {connect}; frame-ancestors 'self'; base-uri 'none'; form-action 'none'"
        );
        let headers = [
            (header::CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
            (header::CACHE_CONTROL, "no-store".to_owned()),
            (header::CONTENT_SECURITY_POLICY, policy),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        ];
        (headers, self.0.replace(CSP_NONCE_PLACEHOLDER, &nonce)).into_response()
    }
}

/// Asserts that a page contains all of its parts and loads nothing, and that each response has a new nonce.
#[cfg(test)]
pub async fn assert_page_self_contained(page: &InlinedHtmlPage, parts: &[(&str, &str)]) {
    use http_body_util::BodyExt;

    let response = page.response("");
    let policy = response.headers()[header::CONTENT_SECURITY_POLICY].to_str().expect("ascii").to_owned();
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    let text = std::str::from_utf8(&body).expect("text");
    for (name, part) in parts {
        assert!(text.contains(part), "{name} is in the page");
        assert!(!part.contains("</script"), "{name} would close its script tag early");
    }

    // A JSDoc import names types, and loads nothing.
    let text = text.replace("/** @import {", "");
    for loads in [" src=", "<link rel=\"stylesheet\"", "@import", "import(", CSP_NONCE_PLACEHOLDER] {
        assert!(!text.contains(loads), "{loads}");
    }

    let (_, rest) = text.split_once("<script nonce=\"").expect("a script");
    let (nonce, _) = rest.split_once('"').expect("its nonce");
    assert!(policy.contains(&format!("script-src 'nonce-{nonce}'")), "{policy}");
    assert_ne!(page.response("").headers()[header::CONTENT_SECURITY_POLICY], policy, "each response has its own nonce");
}
