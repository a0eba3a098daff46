//! Resolves a list of addresses to nodes, and fails over between them. A host name with several IP addresses stands for
//! several nodes, some of which may be dead, frozen or not yet in the cluster.

use std::{fmt, net::IpAddr, time::Duration};

use futures_util::future::select_ok;
use http::Method;
use moim_raft::internal::resolve_all;

use super::{HttpRequestOptions, fetch_http_with_options, without_scheme};

/// The destination of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// `HOST:PORT`, with or without a scheme. TLS verifies this host.
    pub address: String,
    /// The IP address to dial. `None` uses the first of the host's addresses that accepts.
    pub ip: Option<IpAddr>,
}

impl From<&str> for Endpoint {
    fn from(address: &str) -> Self {
        Self { address: address.to_owned(), ip: None }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip {
            Some(ip) => write!(f, "{} ({ip})", self.address),
            None => f.write_str(&self.address),
        }
    }
}

impl Endpoint {
    /// Resolves the host name. If it has several IP addresses, returns one endpoint for each.
    pub async fn resolve(&self) -> Vec<Self> {
        if self.ip.is_none() {
            let ips = resolve_all(without_scheme(&self.address)).await;
            if ips.len() > 1 {
                return ips.into_iter().map(|ip| Self { address: self.address.clone(), ip: Some(ip) }).collect();
            }
        }
        vec![self.clone()]
    }

    /// Checks that the node responds at all, without sending a token.
    pub async fn probe(&self, timeout: Duration) -> Result<(), String> {
        fetch_http_with_options(Method::GET, self, "/livez", HttpRequestOptions::default(), timeout).await.map(drop)
    }
}

/// Yields nodes to try, in the order of `addresses`. Nodes behind the same host name come fastest first.
pub struct Failover<'a> {
    addresses: std::slice::Iter<'a, Endpoint>,
    /// The current host name's remaining nodes.
    untried: Vec<Endpoint>,
    probe_timeout: Duration,
}

impl<'a> Failover<'a> {
    pub fn new(addresses: &'a [Endpoint], probe_timeout: Duration) -> Self {
        Self { addresses: addresses.iter(), untried: Vec::new(), probe_timeout }
    }

    /// Returns the next node. If none of a name's remaining nodes responds, the reason is added to `failures`.
    pub async fn next(&mut self, failures: &mut Vec<String>) -> Option<Endpoint> {
        loop {
            if self.untried.is_empty() {
                self.untried = self.addresses.next()?.resolve().await;
            }
            // With only one candidate there is nothing to choose, so the caller's request serves as the probe.
            if self.untried.len() == 1 {
                return self.untried.pop();
            }
            match self.first_to_respond().await {
                Ok(index) => return Some(self.untried.remove(index)),
                Err(why) => failures.push(why),
            }
            self.untried.clear();
        }
    }

    /// Probes all untried nodes at once, so that a dead or frozen one costs no timeout.
    async fn first_to_respond(&self) -> Result<usize, String> {
        let mut probes = Vec::new();
        for (index, node) in self.untried.iter().enumerate() {
            probes.push(Box::pin(async move { node.probe(self.probe_timeout).await.map(|()| index) }));
        }
        select_ok(probes).await.map(|(index, _)| index)
    }
}
