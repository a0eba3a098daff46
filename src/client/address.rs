//! Determines a client's address: the TCP peer address, or the one that a trusted balancer reports.
//!
//! Balancers report it in two ways. A TCP balancer begins each connection with a PROXY header (see `connection_setup`).
//! An HTTP balancer appends the address it sees to a request header. Anybody can send such a header, so it is read from
//! the end, and only as far back as trusted balancers wrote it.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName, header::FORWARDED};
use ipnet::IpNet;

/// The client's address, which every request carries in its extensions.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub SocketAddr);

/// The `trusted-proxies`, `forwarded-header` and `proxy-protocol` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedProxies {
    trusted: Vec<IpNet>,
    /// The header that balancers append the client's address to.
    header: HeaderName,
    /// True if connections from trusted balancers begin with a PROXY header.
    pub(super) proxy_protocol: bool,
}

impl Default for TrustedProxies {
    fn default() -> Self {
        Self { trusted: Vec::new(), header: HeaderName::from_static("x-forwarded-for"), proxy_protocol: false }
    }
}

impl TrustedProxies {
    /// # Errors
    /// Fails if `header` is not a valid header name, or if the PROXY protocol is on and no balancer is trusted.
    pub fn new(trusted: &[IpNet], header: &str, proxy_protocol: bool) -> Result<Self, String> {
        let header =
            header.parse().map_err(|_| format!("forwarded-header: \"{header}\" is not a valid header name"))?;
        if proxy_protocol && trusted.is_empty() {
            return Err(
                "proxy-protocol needs the addresses of the balancers that speak it: list them with --trusted-proxies, \
                 such as 10.0.0.0/8"
                    .into(),
            );
        }
        Ok(Self { trusted: trusted.to_vec(), header, proxy_protocol })
    }

    pub(super) fn is_configured(&self) -> bool {
        !self.trusted.is_empty()
    }

    /// True if the settings or a request's headers indicate a balancer. Any client can forge such a header.
    pub(super) fn is_behind_balancer(&self, headers: &HeaderMap) -> bool {
        self.is_configured()
            || ["x-forwarded-for", "forwarded", "x-real-ip"].iter().any(|name| headers.contains_key(*name))
    }

    /// True if `address` is in a trusted network, so that it may report the addresses of others.
    pub fn trusts(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.trusted.iter().any(|network| network.contains(&address))
    }

    /// Returns the client address of a request that arrived from `peer`. The search starts at `peer`, walks back
    /// through the header, and stops at the first untrusted address. If all are trusted, it returns the farthest one,
    /// because the client itself is in a trusted network.
    pub fn client_address(&self, peer: SocketAddr, headers: &HeaderMap) -> SocketAddr {
        let mut client = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        // A repeated header continues the list of the one before it. The client's part may contain invalid UTF-8, which
        // must not hide what a balancer has added to the same line.
        let fields = headers.get_all(&self.header).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        let text = fields.collect::<Vec<_>>().join(",");
        let mut hops = text.rsplit(',').filter(|hop| !hop.trim().is_empty());
        while self.trusts(client.ip()) {
            match hops.next().and_then(|hop| self.parse_hop(hop)) {
                Some(previous_hop) => client = previous_hop,
                None => break,
            }
        }
        client
    }

    /// Parses one entry of the header. Returns `None` if the entry is not an address, such as `unknown` or `_hidden`.
    fn parse_hop(&self, text: &str) -> Option<SocketAddr> {
        if self.header != FORWARDED {
            return parse_forwarded_address(text);
        }
        let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
        let mut for_pairs = pairs.filter(|(name, _)| name.trim().eq_ignore_ascii_case("for"));
        let (_, address) = for_pairs.next()?;
        parse_forwarded_address(address)
    }
}

/// Parses an address as balancers write it: with or without a port and quotes. A missing port becomes 0.
fn parse_forwarded_address(text: &str) -> Option<SocketAddr> {
    let text = text.trim().trim_matches('"');
    let unbracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let address = unbracketed.parse().map(|ip: IpAddr| SocketAddr::new(ip, 0)).or_else(|_| text.parse()).ok()?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const PEER_PORT: u16 = 7;

    fn resolve_client_address(
        proxies: &TrustedProxies,
        peer: &str,
        header: &'static str,
        values: &[&'static str],
    ) -> String {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(header, HeaderValue::from_static(value));
        }
        proxies.client_address(SocketAddr::new(peer.parse().unwrap(), PEER_PORT), &headers).to_string()
    }

    fn sample_trusted_proxies(header: &str) -> TrustedProxies {
        let networks = ["10.0.0.0/8", "192.0.2.1/32", "fd00::/8"].map(|network| network.parse().unwrap());
        TrustedProxies::new(&networks, header, false).unwrap()
    }

    #[test]
    fn client_is_the_last_untrusted_address() {
        let proxies = sample_trusted_proxies("x-forwarded-for");
        let resolve = |peer, values| resolve_client_address(&proxies, peer, "x-forwarded-for", values);
        assert_eq!(resolve("203.0.113.9", &["1.1.1.1"]), "203.0.113.9:7", "the peer is not trusted");
        assert_eq!(resolve("10.0.0.1", &["1.1.1.1"]), "1.1.1.1:0");
        assert_eq!(resolve("::ffff:10.0.0.1", &["1.1.1.1"]), "1.1.1.1:0", "IPv4 on a dual-stack port");
        assert_eq!(
            resolve("10.0.0.1", &["6.6.6.6, 1.1.1.1, 192.0.2.1"]),
            "1.1.1.1:0",
            "6.6.6.6 is what the client wrote"
        );
        assert_eq!(resolve("10.0.0.1", &["6.6.6.6", "1.1.1.1:50123", "192.0.2.1"]), "1.1.1.1:50123");
        assert_eq!(resolve("fd00::1", &["[2001:db8::1]:443"]), "[2001:db8::1]:443");
        assert_eq!(resolve("10.0.0.1", &["2001:db8::1"]), "[2001:db8::1]:0");
        assert_eq!(resolve("10.0.0.1", &["10.2.2.2,10.1.1.1"]), "10.2.2.2:0", "a client in a trusted network");
        for unusable in [&[][..], &[""], &["unknown"], &["6.6.6.6, unknown"], &["1.1.1.1.1"]] {
            assert_eq!(resolve("10.0.0.1", unusable), "10.0.0.1:7", "{unusable:?}");
        }
    }

    #[test]
    fn forwarded_and_vendor_headers_are_parsed() {
        let resolve =
            |header, value| resolve_client_address(&sample_trusted_proxies(header), "10.0.0.1", header, &[value]);
        assert_eq!(
            resolve("forwarded", "for=6.6.6.6, For=\"[2001:db8::1]:47\";proto=https;by=10.0.0.1"),
            "[2001:db8::1]:47"
        );
        assert_eq!(resolve("forwarded", "proto=https"), "10.0.0.1:7");
        assert_eq!(resolve("forwarded", "for=_hidden"), "10.0.0.1:7");
        assert_eq!(resolve("cf-connecting-ip", "1.1.1.1"), "1.1.1.1:0");
    }

    #[test]
    fn header_is_ignored_without_trusted_proxies() {
        assert_eq!(
            resolve_client_address(&TrustedProxies::default(), "127.0.0.1", "x-forwarded-for", &["1.1.1.1"]),
            "127.0.0.1:7"
        );
    }

    #[test]
    fn invalid_settings_are_refused() {
        assert!(TrustedProxies::new(&[], "x-forwarded-for", true).unwrap_err().contains("--trusted-proxies"));
        assert!(TrustedProxies::new(&[], "x forwarded", false).unwrap_err().contains("forwarded-header"));
    }
}
