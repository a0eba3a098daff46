//! The admin API client that all commands share. Any member can respond for the whole cluster, so each request tries
//! the addresses in turn until a node serves it. An address with a host name may stand for several nodes.

pub(super) mod address;
mod args;
mod cluster_poller;
mod cluster_status;
mod local_node;
mod long_request;
mod target;

use std::{fmt, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::cluster_status::{is_status_of_non_member, is_unique_admin_address};
pub use self::{
    args::AdminConnectionArgs,
    cluster_poller::{ClusterPoller, STATUS_POLL_INTERVAL},
    cluster_status::{
        CAUGHT_UP_LAG_ENTRIES_MAX, ClusterStatus, NO_LEADER_TABLE_NOTE, NodeStatus, UpgradeClientImpact,
        describe_upgrade_outcome, find_node, is_stopped_learner, no_quorum_reason, node_action_path, node_names,
        node_readiness,
    },
};
use super::{
    CliError,
    http_request::{
        HttpRequestOptions,
        endpoint::{Endpoint, Failover},
        fetch_http_with_options,
        server_sent_events::{self, ServerSentEvent},
        start_download,
    },
};
use crate::node::upgrade::{FullNodePlan, UPGRADE_START_TIMEOUT};

/// Default request timeout. A node waits up to 500 ms for its peers, so this leaves a margin if it is busy.
const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A membership change may need a leadership transfer first.
const CHANGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Exceeds the timeout of a node that proxies the request.
const UPGRADE_REQUEST_TIMEOUT: Duration = UPGRADE_START_TIMEOUT.saturating_add(Duration::from_secs(1));
const IDEMPOTENT_RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const IDEMPOTENT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Timeout for an event stream's response headers. A lagging node first catches up with the reader's last event.
const EVENT_STREAM_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_PATH: &str = "/v1/cluster";
/// Error code that a node returns if it permanently refuses an upgrade in place.
const NEEDS_RESTART_ERROR_CODE: &str = "needs_restart";

#[derive(Clone)]
pub struct AdminClient {
    addresses: Vec<Endpoint>,
    authorization: Option<HeaderValue>,
    if_match: Option<HeaderValue>,
}

struct AdminResponse {
    status: StatusCode,
    body: Bytes,
    /// The node that responded.
    address: Endpoint,
}

enum EventStreamOutcome {
    Ended,
    HttpError { status: StatusCode, why: String },
}

/// Formats the addresses as a value for `--admin`.
impl fmt::Display for AdminClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.given_addresses().collect::<Vec<_>>().join(","))
    }
}

impl AdminClient {
    /// Returns a client for one node that requires no token.
    pub fn for_address(address: String) -> Self {
        Self::for_addresses(vec![address])
    }

    pub fn for_addresses(addresses: Vec<String>) -> Self {
        Self::new(&addresses, None)
    }

    fn new(addresses: &[String], authorization: Option<HeaderValue>) -> Self {
        Self {
            addresses: addresses.iter().map(|address| address.as_str().into()).collect(),
            authorization,
            if_match: None,
        }
    }

    /// Returns a client with the same token for one address.
    pub fn at_address(&self, address: &Endpoint) -> Self {
        Self { addresses: vec![address.clone()], ..self.clone() }
    }

    /// Returns a client that tries `first` before the other addresses.
    pub fn starting_at(&self, first: &Endpoint) -> Self {
        let others = self.addresses.iter().filter(|address| *address != first);
        Self { addresses: [first].into_iter().chain(others).cloned().collect(), ..self.clone() }
    }

    /// Makes the requests conditional on an entity tag.
    pub(crate) fn with_if_match(self, if_match: Option<HeaderValue>) -> Self {
        Self { if_match, ..self }
    }

    fn given_addresses(&self) -> impl Iterator<Item = &str> {
        self.addresses.iter().map(|endpoint| endpoint.address.as_str())
    }

    /// The scheme to prepend to the `host:port` addresses that nodes report. If any given address uses TLS, all nodes
    /// are assumed to.
    fn url_scheme(&self) -> &'static str {
        if self.given_addresses().any(|address| address.starts_with("https://")) { "https://" } else { "" }
    }

    /// True if every request reaches the same node, which may have both an IPv4 and an IPv6 address.
    pub async fn leads_to_one_node(&self) -> bool {
        let [only] = &self.addresses[..] else { return false };
        let ips = only.resolve().await.into_iter().filter_map(|endpoint| endpoint.ip);
        let (v4, v6): (Vec<_>, Vec<_>) = ips.partition(|ip| ip.is_ipv4());
        v4.len() <= 1 && v6.len() <= 1
    }

    /// True if `cluster` contains all of this client's addresses.
    pub fn has_only_addresses_of(&self, cluster: &[String]) -> bool {
        self.addresses.iter().all(|endpoint| cluster.contains(&endpoint.address))
    }

    pub async fn cluster_status(&self) -> Result<ClusterStatus, CliError> {
        let (status, _) = self.status_and_responder().await?;
        Ok(status)
    }

    /// Reads the status from the first node that belongs to a cluster. If none does, uses the first node that responds.
    pub async fn status_and_responder<T: DeserializeOwned>(&self) -> Result<(T, Endpoint), CliError> {
        let first = self.request(Method::GET, STATUS_PATH).await?;
        let responder = first.address.clone();
        if is_status_of_non_member(&first.body) {
            // Do not skip the responder's address, because its host name may stand for further nodes.
            let remaining_addresses = &self.addresses[self.address_index(&responder)..];
            let mut nodes = Failover::new(remaining_addresses, ADMIN_REQUEST_TIMEOUT);
            let mut ignored_failures = Vec::new();
            while let Some(address) = nodes.next(&mut ignored_failures).await {
                if address == responder {
                    continue;
                }
                let Ok(response) = self.at_address(&address).request(Method::GET, STATUS_PATH).await else { continue };
                if response.status == StatusCode::OK && !is_status_of_non_member(&response.body) {
                    return Ok((Self::read_json_response(STATUS_PATH, response)?, address));
                }
            }
        }
        Ok((Self::read_json_response(STATUS_PATH, first)?, responder))
    }

    fn address_index(&self, responder: &Endpoint) -> usize {
        self.given_addresses().position(|address| address == responder.address).unwrap_or_default()
    }

    pub async fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, CliError> {
        Self::read_json_response(path, self.request(Method::GET, path).await?)
    }

    /// Like [`AdminClient::get_json`], but returns `None` for status 404.
    pub async fn get_json_if_found<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, CliError> {
        match self.request(Method::GET, path).await? {
            AdminResponse { status: StatusCode::NOT_FOUND, .. } => Ok(None),
            response => Self::read_json_response(path, response).map(Some),
        }
    }

    /// Like [`AdminClient::get_json`], but tries `fallback` if an older node rejects a parameter with status 400.
    pub async fn get_json_with_fallback<T: DeserializeOwned>(&self, path: &str, fallback: &str) -> Result<T, CliError> {
        match self.request(Method::GET, path).await? {
            AdminResponse { status: StatusCode::BAD_REQUEST, .. } => self.get_json(fallback).await,
            response => Self::read_json_response(path, response),
        }
    }

    fn read_json_response<T: DeserializeOwned>(
        path: &str,
        AdminResponse { status, body, address }: AdminResponse,
    ) -> Result<T, CliError> {
        if !status.is_success() {
            return Err(CliError::failed(format!(
                "{address} responds to GET {path} with {}",
                describe_http_error(status, &body)
            )));
        }
        serde_json::from_slice(&body).map_err(|error| {
            CliError::failed(format!(
                "{address} responds to GET {path} with something that moim's admin port would not send: {error}"
            ))
        })
    }

    pub async fn post(&self, path: &str) -> Result<(), CliError> {
        let AdminResponse { status, body, address } = self.request(Method::POST, path).await?;
        check_http_status(status, &body, || format!("{address} responds to POST {path}"))
    }

    /// Sends a change to the cluster. Status 404, for an unknown node or route, becomes [`CliError::Usage`].
    pub async fn send_change_request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, CliError> {
        let sent = body.map(|body| body.to_string()).unwrap_or_default();
        let response = self.send_with_failover(method.clone(), path, sent.into(), CHANGE_REQUEST_TIMEOUT).await?;
        Self::read_change_response(&method, path, response)
    }

    /// Runs a node's preflight check and returns its plan, or `None` if the node is too old to have one.
    pub async fn request_plan(
        &self,
        cluster: &ClusterStatus,
        node: &NodeStatus,
        in_place: bool,
    ) -> Result<Option<FullNodePlan>, CliError> {
        #[derive(serde::Deserialize)]
        struct PreflightResponse {
            plan: Option<FullNodePlan>,
        }
        let path = node_action_path(cluster, node, "check");
        let body = serde_json::json!({ "in_place": in_place });
        match self.send_change_request::<PreflightResponse>(Method::POST, &path, Some(&body)).await {
            // An older version has no preflight route, and its 404 arrives here as `Usage`.
            Err(CliError::Usage(_)) => Ok(None),
            response => {
                let mut plan = response?.plan;
                let limits_in_force = cluster.chat.as_ref().and_then(|chat| chat.history_limits());
                if let (Some(plan), Some(in_force)) = (&mut plan, limits_in_force) {
                    plan.compare_with(&in_force);
                }
                Ok(plan)
            }
        }
    }

    /// Requests an upgrade in place. The node responds once it has paused its clients.
    pub async fn request_upgrade(&self, cluster: &ClusterStatus, node: &NodeStatus) -> Result<Value, CliError> {
        let path = node_action_path(cluster, node, "upgrade");
        let response = self.send_with_failover(Method::POST, &path, Bytes::new(), UPGRADE_REQUEST_TIMEOUT).await?;
        Self::read_change_response(&Method::POST, &path, response)
    }

    /// Like [`AdminClient::send_change_request`], but retries on status 503 or while no node responds, so that a long
    /// command survives an election or restart.
    pub async fn send_idempotent<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, CliError> {
        let deadline = tokio::time::Instant::now() + IDEMPOTENT_RETRY_TIMEOUT;
        loop {
            let response = self.send_with_failover(method.clone(), path, body.clone(), CHANGE_REQUEST_TIMEOUT).await;
            let is_transient =
                matches!(response, Err(_) | Ok(AdminResponse { status: StatusCode::SERVICE_UNAVAILABLE, .. }));
            let responder_index = response.as_ref().map_or(0, |response| self.address_index(&response.address));
            let result = response.and_then(|response| Self::read_change_response(&method, path, response));

            // Move the address to try next to the front. Later requests start there too, so a frozen node costs only
            // one timeout.
            let next_to_try = if is_transient { responder_index + 1 } else { responder_index };
            self.addresses.rotate_left(next_to_try);
            if !is_transient || tokio::time::Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(IDEMPOTENT_RETRY_DELAY).await;
        }
    }

    fn read_change_response<T: DeserializeOwned>(
        method: &Method,
        path: &str,
        AdminResponse { status, body, address }: AdminResponse,
    ) -> Result<T, CliError> {
        if status == StatusCode::NOT_FOUND {
            return Err(CliError::Usage(
                error_response_field(&body, "message").unwrap_or(format!("{address} does not support {method} {path}")),
            ));
        }
        check_http_status(status, &body, || format!("{address} responds to {method} {path}"))?;
        serde_json::from_slice(&body).map_err(|error| {
            CliError::failed(format!("{address} responds to {method} {path} with an unexpected body: {error}"))
        })
    }

    async fn request(&self, method: Method, path: &str) -> Result<AdminResponse, CliError> {
        self.send_with_failover(method, path, Bytes::new(), ADMIN_REQUEST_TIMEOUT).await
    }

    /// Tries each node in turn and returns the first response for which [`may_fail_over`] is false.
    async fn send_with_failover(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<AdminResponse, CliError> {
        let mut failures = Vec::new();
        let mut has_response = false;
        let options =
            HttpRequestOptions { body, authorization: self.authorization.clone(), if_match: self.if_match.clone() };
        let mut nodes = Failover::new(&self.addresses, ADMIN_REQUEST_TIMEOUT);
        while let Some(address) = nodes.next(&mut failures).await {
            match fetch_http_with_options(method.clone(), &address, path, options.clone(), timeout).await {
                Ok((status, body)) if may_fail_over(&method, status, &body) => {
                    has_response = true;
                    failures.push(format!(
                        "{address} responds to {method} {path} with {}",
                        describe_http_error(status, &body)
                    ));
                }
                Ok((status, body)) => return Ok(AdminResponse { status, body, address }),
                Err(why) => failures.push(why),
            }
        }
        Err(all_nodes_failed_error(&failures, has_response))
    }

    /// Passes one node's events to `on_event` until the stream ends. Addresses are tried in order from index `first`,
    /// and the index that served the stream is returned. Both indexes are modulo the number of addresses.
    pub async fn stream_events(
        &self,
        first: usize,
        path: &str,
        last_id: &mut String,
        mut on_event: impl FnMut(&ServerSentEvent),
    ) -> Result<usize, CliError> {
        let mut failures = Vec::new();
        let mut has_response = false;
        for index in (first..).take(self.addresses.len()) {
            let given_address = &self.addresses[index % self.addresses.len()];
            let mut nodes = Failover::new(std::slice::from_ref(given_address), ADMIN_REQUEST_TIMEOUT);
            while let Some(address) = nodes.next(&mut failures).await {
                match self.stream_events_from(&address, path, last_id, &mut on_event).await {
                    Ok(EventStreamOutcome::Ended) => return Ok(index),
                    Ok(EventStreamOutcome::HttpError { status: StatusCode::SERVICE_UNAVAILABLE, why }) => {
                        has_response = true;
                        failures.push(format!("{address} responds with {why}"));
                    }
                    Ok(EventStreamOutcome::HttpError { why, .. }) => {
                        return Err(CliError::Usage(format!("{address} responds with {why}")));
                    }
                    Err(why) => failures.push(format!("{address}: {why}")),
                }
            }
        }
        Err(all_nodes_failed_error(&failures, has_response))
    }

    /// Streams one node's events after `last_id`, and advances `last_id` so that another node can resume from there.
    async fn stream_events_from(
        &self,
        address: &Endpoint,
        path: &str,
        last_id: &mut String,
        mut on_event: impl FnMut(&ServerSentEvent),
    ) -> Result<EventStreamOutcome, String> {
        let path = format!("{path}&after={last_id}");
        let track_and_forward = |event: &ServerSentEvent| {
            if !event.id.is_empty() {
                last_id.clone_from(&event.id);
            }
            on_event(event);
        };
        match start_download(address, &path, self.authorization.clone(), EVENT_STREAM_HEAD_TIMEOUT).await? {
            Ok(response) => {
                server_sent_events::read_event_stream(response, track_and_forward).await?;
                Ok(EventStreamOutcome::Ended)
            }
            Err((status, body)) => {
                Ok(EventStreamOutcome::HttpError { status, why: describe_http_error(status, &body) })
            }
        }
    }

    /// Returns a client that tries the given addresses first, and then the ones reported in `cluster`.
    pub fn with_discovered_nodes(&self, cluster: &ClusterStatus) -> Self {
        let reported = cluster.nodes.iter().filter_map(|node| node.admin.as_deref());
        let others = reported
            .filter(|address| is_unique_admin_address(cluster, address))
            .map(|address| Endpoint::from(format!("{}{address}", self.url_scheme()).as_str()))
            .filter(|address| !self.addresses.contains(address));
        Self { addresses: self.addresses.iter().cloned().chain(others).collect(), ..self.clone() }
    }
}

/// True for a 503 that is safe to retry on another node, because the request is read-only or was not executed.
fn may_fail_over(method: &Method, status: StatusCode, body: &[u8]) -> bool {
    let is_unexecuted = || serde_json::from_slice::<Value>(body).is_ok_and(|body| body["error"]["executed"] == false);
    status == StatusCode::SERVICE_UNAVAILABLE && (method.is_safe() || is_unexecuted())
}

/// `has_response` means that a node was up but could not serve the request.
fn all_nodes_failed_error(failures: &[String], has_response: bool) -> CliError {
    if has_response {
        return CliError::Failed(failures.join("; "));
    }
    CliError::failed(format!(
        "no node responds ({}). Start the node, or give a node's address with --admin HOST:PORT",
        failures.join("; ")
    ))
}

fn check_http_status(status: StatusCode, body: &[u8], context: impl Fn() -> String) -> Result<(), CliError> {
    let why = || error_response_field(body, "message").unwrap_or("the cluster gives no reason".into());
    match status {
        status if status.is_success() => Ok(()),
        StatusCode::CONFLICT
            if error_response_field(body, "code").is_some_and(|code| code == NEEDS_RESTART_ERROR_CODE) =>
        {
            Err(CliError::NeedsRestart(why()))
        }
        StatusCode::CONFLICT => Err(CliError::Unsafe(why())),
        StatusCode::BAD_REQUEST => Err(CliError::Usage(why())),
        status => Err(CliError::failed(format!("{} with {}", context(), describe_http_error(status, body)))),
    }
}

fn describe_http_error(status: StatusCode, body: &[u8]) -> String {
    match error_response_field(body, "message") {
        Some(message) => format!("{}: {message}", status.as_u16()),
        None if status == StatusCode::NOT_FOUND => format!("{status}: is that the admin port of a node?"),
        None => status.to_string(),
    }
}

/// Extracts the `code` or the `message` of `{ error: { code, message } }`.
fn error_response_field(body: &[u8], field: &str) -> Option<String> {
    let value: Value = serde_json::from_slice(body).ok()?;
    Some(value.get("error")?.get(field)?.as_str()?.to_string())
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn bad_request_is_a_usage_error() {
        let body = br#"{ "error": { "code": "bad_request", "message": "for must be longer than 0s" } }"#;
        let refused = check_http_status(StatusCode::BAD_REQUEST, body, String::new);
        assert!(matches!(refused, Err(CliError::Usage(why)) if why == "for must be longer than 0s"));
    }

    #[test]
    fn not_found_without_a_message_suggests_a_wrong_port() {
        assert!(describe_http_error(StatusCode::NOT_FOUND, b"").contains("is that the admin port of a node?"));
    }

    /// Serves one request with `body`, closes the connection, and returns the request line.
    async fn serve_events(listener: &TcpListener, body: &str, end: StreamEnd) -> String {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }
        let length = match end {
            StreamEnd::Complete => body.len(),
            StreamEnd::Truncated => body.len() + 1,
        };
        stream
            .write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}").as_bytes())
            .await
            .unwrap();
        head.lines().next().unwrap().to_owned()
    }

    enum StreamEnd {
        Complete,
        Truncated,
    }

    #[tokio::test]
    async fn events_continue_after_the_last_one_when_a_node_dies_or_hangs() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        // `hanging` never responds, so the request to it times out.
        let [dying, hanging, healthy] = [bind().await, bind().await, bind().await];
        let addresses = [&dying, &hanging, &healthy].map(|node| node.local_addr().unwrap().to_string()).to_vec();
        let admin = AdminClient::for_addresses(addresses);

        let mut last_id = "1".to_owned();
        let mut seen = Vec::new();
        let read = admin.stream_events(0, "/v1/events?type=", &mut last_id, |event| seen.push(event.data.clone()));
        let exchange = async {
            tokio::join!(
                read,
                serve_events(&dying, "id: 2\ndata: a\n\n", StreamEnd::Truncated),
                serve_events(&healthy, "id: 3\ndata: b\n\n", StreamEnd::Complete),
            )
        };
        let (last_node, request_to_dying, request_to_healthy) =
            tokio::time::timeout(Duration::from_secs(120), exchange).await.unwrap();

        assert_eq!(last_node.ok(), Some(2), "the stream ends at the healthy node");
        assert_eq!(seen, ["a", "b"]);
        assert_eq!(request_to_dying, "GET /v1/events?type=&after=1 HTTP/1.1");
        assert_eq!(request_to_healthy, "GET /v1/events?type=&after=2 HTTP/1.1");
    }

    fn addresses_after_discovery(given: &[&str], [a, b]: [&str; 2]) -> String {
        let admin = AdminClient::for_addresses(given.iter().copied().map(str::to_owned).collect());
        let nodes = serde_json::json!([{ "name": "a", "admin": a }, { "name": "b", "admin": b }]);
        let status: ClusterStatus = serde_json::from_value(serde_json::json!({ "nodes": nodes })).expect("a response");
        admin.with_discovered_nodes(&status).to_string()
    }

    #[test]
    fn reported_addresses_follow_the_given_ones() {
        let reported = ["127.0.0.1:1", "127.0.0.1:3"];
        let addresses = addresses_after_discovery(&["127.0.0.1:1", "127.0.0.1:2"], reported);
        assert_eq!(addresses, "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
    }

    #[test]
    fn reported_addresses_use_tls_if_a_given_one_does() {
        let reported = ["127.0.0.1:1", "127.0.0.1:3"];
        let addresses = addresses_after_discovery(&["https://node1:3100"], reported);
        assert_eq!(addresses, "https://node1:3100,https://127.0.0.1:1,https://127.0.0.1:3");
    }

    #[test]
    fn reported_addresses_that_do_not_identify_one_node_are_ignored() {
        let given = ["127.0.0.1:1", "127.0.0.1:2"];
        let unspecified = ["0.0.0.0:3100", "0.0.0.0:3101"];
        assert_eq!(addresses_after_discovery(&given, unspecified), given.join(","));
        let shared = ["127.0.0.1:3100", "127.0.0.1:3100"];
        assert_eq!(addresses_after_discovery(&given, shared), given.join(","));
    }
}
