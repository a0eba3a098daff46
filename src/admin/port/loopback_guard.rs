//! Guards an admin port without tokens: requests must come from a tool on this machine, not from another site's page.
//!
//! Without tokens, the configuration may only listen on loopback, but a foreign page in a local browser could still
//! reach the port. The `Host` must therefore be a loopback name, because an attacker can point any other name at
//! 127.0.0.1 (DNS rebinding). Requests whose headers name another origin or site are also refused (CSRF), unless a node
//! of this cluster served the page.

use http::{HeaderMap, Uri, header};

use crate::client::accept::origins::is_loopback_host;

/// Refuses a request that may come from another site. `is_dashboard` is true if its origin is a node of this cluster.
pub fn refuse_cross_site_request(uri: &Uri, headers: &HeaderMap, is_dashboard: bool) -> Result<(), &'static str> {
    let values = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or_default());
    let uri_host = uri.authority().map(http::uri::Authority::as_str);
    let hosts: Vec<&str> = values(header::HOST).chain(uri_host).collect();
    if hosts.is_empty() || !hosts.iter().all(|host| is_loopback_host(host)) {
        return Err("without a token the admin port needs a loopback name as Host: 127.0.0.1, [::1] or localhost");
    }
    let is_loopback_origin = |origin: &str| origin_authority(origin).is_some_and(is_loopback_host);
    if is_dashboard && values(header::ORIGIN).all(is_loopback_origin) {
        return Ok(());
    }
    if !values(header::ORIGIN).all(|origin| is_same_origin(origin, &hosts)) {
        return Err("a page from another origin may not send requests to the admin port");
    }
    if values(header::HeaderName::from_static("sec-fetch-site")).any(|site| site.eq_ignore_ascii_case("cross-site")) {
        return Err("a page from another site may not send requests to the admin port");
    }
    Ok(())
}

/// True if this port served the page, i.e. its origin equals the `Host`. Other ports of this machine count as foreign.
fn is_same_origin(origin: &str, hosts: &[&str]) -> bool {
    origin_authority(origin).is_some_and(|authority| hosts.iter().all(|host| host.eq_ignore_ascii_case(authority)))
}

fn origin_authority(origin: &str) -> Option<&str> {
    origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes_loopback_guard(uri: &str, headers: &[(&'static str, &str)]) -> bool {
        let is_dashboard = false;
        refuse_cross_site_request(&uri.parse().expect("a URI"), &header_map(headers), is_dashboard).is_ok()
    }

    fn header_map(headers: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(header::HeaderName::from_static(name), value.as_bytes().try_into().expect("a header"));
        }
        map
    }

    #[test]
    fn only_a_loopback_host_is_admitted() {
        for good in ["localhost", "LOCALHOST:3100", "127.0.0.1", "127.0.0.1:3100", "127.9.9.9:1", "[::1]", "[::1]:3100"]
        {
            assert!(passes_loopback_guard("/", &[("host", good)]), "{good}");
        }
        let bad = [
            "",
            "moim.example",
            "127.0.0.1.moim.example",
            "localhost.example:3100",
            "10.0.0.1",
            "0.0.0.0",
            "::1",
            "[::2]",
            "[::1",
            "user@localhost",
            "localhost:x",
            "localhost:",
            "127.1",
            "2130706433",
            "localhost.",
            "é",
        ];
        for bad in bad {
            assert!(!passes_loopback_guard("/", &[("host", bad)]), "{bad}");
        }
        assert!(!passes_loopback_guard("/", &[]), "a request must name its host");
        assert!(
            !passes_loopback_guard("/", &[("host", "localhost"), ("host", "moim.example")]),
            "every Host header counts"
        );
        assert!(
            !passes_loopback_guard("http://moim.example/", &[("host", "localhost")]),
            "the host in the request line counts too"
        );
    }

    #[test]
    fn same_origin_request_is_admitted() {
        for (host, origin) in [
            ("127.0.0.1:3100", "http://127.0.0.1:3100"),
            ("localhost", "https://LOCALHOST"),
            ("[::1]:8080", "http://[::1]:8080"),
        ] {
            assert!(passes_loopback_guard("/", &[("host", host), ("origin", origin)]), "{origin}");
        }
    }

    #[test]
    fn cross_origin_request_is_refused() {
        let host = ("host", "127.0.0.1:3100");
        let bad = [
            "null",
            "",
            "http://moim.example",
            "http://127.0.0.1.moim.example:3100",
            "file://",
            "ftp://127.0.0.1:3100",
            "127.0.0.1:3100",
            // Pages from other ports of this machine, such as the chat page.
            "http://127.0.0.1:3000",
            "http://127.0.0.1",
            "http://localhost:3100",
        ];
        for bad in bad {
            assert!(!passes_loopback_guard("/", &[host, ("origin", bad)]), "{bad}");
        }
    }

    #[test]
    fn sec_fetch_site_refuses_only_cross_site_requests() {
        let host = ("host", "127.0.0.1:3100");
        for (site, good) in [("same-origin", true), ("same-site", true), ("none", true), ("cross-site", false)] {
            assert_eq!(passes_loopback_guard("/", &[host, ("sec-fetch-site", site)]), good, "{site}");
        }
    }

    #[test]
    fn dashboard_of_this_cluster_is_admitted_only_from_loopback() {
        let admits = |host, origin| {
            let headers = header_map(&[("host", host), ("origin", origin), ("sec-fetch-site", "cross-site")]);
            let is_dashboard = true;
            refuse_cross_site_request(&Uri::from_static("/"), &headers, is_dashboard).is_ok()
        };
        assert!(admits("127.0.0.1:3100", "http://127.0.0.2:3100"));
        assert!(!admits("127.0.0.1:3100", "http://node1.example:3100"), "that name could resolve to anything");
        assert!(!admits("node1.example:3100", "http://127.0.0.1:3100"), "the Host is still checked");
    }
}
