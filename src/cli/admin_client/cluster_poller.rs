//! Polls a cluster's status while its nodes restart, following nodes whose admin address or TLS setting changes.
//!
//! A node of an older version omits parts of the other nodes' reports, so the poller prefers a node whose status is
//! *complete*.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use http::Method;
use serde::de::IgnoredAny;

use super::{AdminClient, ClusterStatus, NodeStatus, node_action_path};
use crate::cli::{CliError, http_request::endpoint::Endpoint};

pub const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub struct ClusterPoller {
    /// A client for the addresses that the operator gave.
    given: AdminClient,
    /// Every address where a node might respond.
    candidates: Vec<String>,
    /// The node that returned `latest`.
    responder: Endpoint,
    /// The last node that returned a complete status. It is polled instead of `responder`.
    complete_responder: Option<Endpoint>,
    latest: ClusterStatus,
}

impl ClusterPoller {
    pub async fn open(given: AdminClient) -> Result<Self, CliError> {
        let (latest, responder) = given.status_and_responder().await?;
        let mut poller = Self { responder, complete_responder: None, candidates: Vec::new(), given, latest };
        poller.add_reported_addresses();
        Ok(poller)
    }

    pub fn latest(&self) -> &ClusterStatus {
        &self.latest
    }

    /// Returns a client for the node that responded last. It does not fail over, since that could send a change twice.
    pub fn client(&self) -> AdminClient {
        self.given.at_address(&self.responder)
    }

    /// Sends an idempotent action, `drain` or `undrain`, for a node. Retries for a while, including at the
    /// other given addresses, because a busy node may respond too late.
    pub async fn send_node_action(&self, node: &NodeStatus, action: &str) -> Result<(), CliError> {
        let mut admin = self.client();
        admin.addresses.extend(self.given.addresses.iter().filter(|address| **address != self.responder).cloned());
        admin
            .send_idempotent::<IgnoredAny>(Method::POST, &node_action_path(&self.latest, node, action), Bytes::new())
            .await
            .map(drop)
    }

    /// Reads the status from the preferred node. If that node knows no leader, switches to one that does. If it does
    /// not respond, switches to any node that does, and fails if there is none.
    pub async fn poll(&mut self) -> Result<&ClusterStatus, CliError> {
        self.update_complete_responder();
        let preferred = self.complete_responder.as_ref().unwrap_or(&self.responder).clone();
        let preferred_status = self.read(&preferred).await;
        let alternative = match &preferred_status {
            Ok(status) if status.has_leader() => None,
            Ok(_) => self.find_other(&preferred, |status| status.has_leader()).await,
            Err(_) => self.find_other(&preferred, |_| true).await,
        };

        (self.responder, self.latest) = match alternative {
            Some(alternative) => alternative,
            None => (preferred, preferred_status?),
        };
        self.add_reported_addresses();
        Ok(&self.latest)
    }

    fn update_complete_responder(&mut self) {
        if is_complete(&self.latest) {
            self.complete_responder = Some(self.responder.clone());
        } else if self.complete_responder.as_ref() == Some(&self.responder) {
            // That node now runs an older version.
            self.complete_responder = None;
        }
    }

    /// Switches to a node with a complete status, if the current responder runs an older version.
    pub async fn prefer_newer_version(&mut self) {
        if is_complete(&self.latest) {
            return;
        }
        let newer = self.find_other(&self.responder, |cluster| cluster.has_leader() && is_complete(cluster)).await;
        if let Some(newer) = newer {
            (self.responder, self.latest) = newer;
        }
    }

    /// Adds the address that a node's admin port is moving to. Its port is also combined with each host that the
    /// operator gave, because a node that listens on all interfaces cannot report its host.
    pub fn expect_address(&mut self, address: &str) {
        let scheme = self.given.url_scheme();
        let port = address.rsplit_once(':').map_or("", |(_, port)| port);
        let on_given_host = |given: &str| given.rsplit_once(':').map(|(host, _)| format!("{host}:{port}"));
        let mut expected: Vec<_> = self.given.given_addresses().filter_map(on_given_host).collect();
        let is_unspecified = address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
        if !is_unspecified {
            expected.push(format!("{scheme}{address}"));
        }
        expected.into_iter().for_each(|address| self.add_candidate_and_its_tls_form(address));
    }

    /// Adds the plain HTTP form of every address. Call this only if a node has announced that it will stop using TLS,
    /// because the token is then sent unencrypted.
    pub fn expect_plain_http(&mut self) {
        let plain: Vec<_> = self.candidates.iter().map(|address| without_scheme(address).to_owned()).collect();
        plain.into_iter().for_each(|address| self.add_candidate_and_its_tls_form(address));
    }

    fn add_reported_addresses(&mut self) {
        for endpoint in self.given.with_discovered_nodes(&self.latest).addresses {
            self.add_candidate_and_its_tls_form(endpoint.address);
        }
    }

    fn add_candidate_and_its_tls_form(&mut self, address: String) {
        for address in [format!("https://{}", without_scheme(&address)), address] {
            if !self.candidates.contains(&address) {
                self.candidates.push(address);
            }
        }
    }

    async fn read(&self, address: &Endpoint) -> Result<ClusterStatus, CliError> {
        let status = self.given.at_address(address).cluster_status().await?;
        if status.cluster == self.latest.cluster {
            Ok(status)
        } else {
            Err(CliError::failed(format!("the node at {address} is not in this cluster")))
        }
    }

    /// Queries all candidates but `except` concurrently, and returns the first status that satisfies `is_wanted`.
    async fn find_other(
        &self,
        except: &Endpoint,
        is_wanted: impl Fn(&ClusterStatus) -> bool,
    ) -> Option<(Endpoint, ClusterStatus)> {
        let mut dns_lookups = FuturesUnordered::new();
        for address in &self.candidates {
            dns_lookups.push(async move { Endpoint::from(address.as_str()).resolve().await });
        }
        let mut responses = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(nodes) = dns_lookups.next() => {
                    for node in nodes.into_iter().filter(|node| node != except) {
                        responses.push(async move { self.read(&node).await.map(|cluster| (node, cluster)) });
                    }
                }
                Some(response) = responses.next() => {
                    if let Ok((node, cluster)) = response && is_wanted(&cluster) {
                        return Some((node, cluster));
                    }
                }
                else => return None,
            }
        }
    }
}

fn is_complete(cluster: &ClusterStatus) -> bool {
    cluster.nodes.iter().any(|node| node.live.is_some())
}

fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, host_port)| host_port)
}
