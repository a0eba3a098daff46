//! Parses the URLs of the application's services, and validates the `hook` settings.

use std::net::IpAddr;

use http::{HeaderName, Uri, header, uri::Scheme};

use super::Config;
use crate::client::AllowedOrigins;

/// Parses a URL setting. The error completes a sentence that starts with the setting's name.
pub fn parse_url_setting(text: &str) -> Result<Uri, String> {
    const INVALID: &str = "is not a valid URL; use https://HOST/PATH";
    let uri: Uri = text.parse().map_err(|_| INVALID.to_owned())?;
    let is_http = uri.scheme() == Some(&Scheme::HTTP) || uri.scheme() == Some(&Scheme::HTTPS);
    if !is_http {
        return Err(INVALID.to_owned());
    }
    let Some(authority) = uri.authority() else { return Err(INVALID.to_owned()) };
    if authority.as_str().contains('@') {
        return Err(
            "has a user or password before the host, which would not be sent; use a query such as ?key=… instead"
                .to_owned(),
        );
    }
    let has_port = authority.as_str() != authority.host();
    if has_port && authority.port_u16().is_none() {
        return Err("has a port that is not a number up to 65535".to_owned());
    }
    Ok(uri)
}

/// Validates the `hook` settings, and returns the URL and the headers to forward. The error says how to fix them.
pub fn parse_hook_settings(config: &Config) -> Result<(Uri, Vec<HeaderName>), String> {
    if config.hook.url.is_empty() {
        return Err("--auth hook needs the backend URL that authenticates clients: --hook-url https://HOST/PATH".into());
    }
    let url = parse_url_setting(&config.hook.url).map_err(|why| format!("hook.url {why}"))?;
    let names = config.hook.headers.iter().map(|text| {
        text.parse::<HeaderName>().map_err(|_| format!("hook.headers: \"{text}\" is not a valid header name"))
    });
    let headers = names.collect::<Result<Vec<_>, _>>()?;
    match headers.iter().find(|name| BROWSER_CREDENTIAL_HEADERS.contains(name)) {
        Some(name) if AllowedOrigins::new(&config.origins) == Ok(AllowedOrigins::Any) => Err(format!(
            "browsers send the \"{name}\" header from pages of any origin, so with origins = * any page could act as \
             its visitor: list your origins in --origins, or remove \"{name}\" from --hook-headers"
        )),
        _ => Ok((url, headers)),
    }
}

/// True if requests to this URL cannot be read in transit, because they are encrypted or stay on this machine.
pub fn is_https_or_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    uri.scheme() == Some(&Scheme::HTTPS) || is_loopback
}

/// Headers that browsers send automatically, from pages of any origin.
const BROWSER_CREDENTIAL_HEADERS: [HeaderName; 2] = [header::COOKIE, header::AUTHORIZATION];

/// True if the hook receives a header that browsers send automatically.
pub fn forwards_browser_credentials(config: &Config) -> bool {
    let is_credential =
        |name: &String| BROWSER_CREDENTIAL_HEADERS.iter().any(|header| name.eq_ignore_ascii_case(header.as_str()));
    config.hook.headers.iter().any(is_credential)
}
