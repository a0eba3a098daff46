//! One-off HTTP requests and downloads from a node. Each uses a new connection and has a timeout.

pub mod endpoint;
pub mod server_sent_events;
pub mod trusted_certs;

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use moim_raft::resolver;
use tokio::time::timeout;

use self::endpoint::Endpoint;
use crate::http_client::{HttpClient, read_whole_response, status_and_body};

/// Size limit for a response that is not streamed. Nothing that the commands request comes near it.
const HTTP_RESPONSE_BYTES_MAX: usize = 16 << 20;
const DOWNLOAD_TIMED_OUT: &str = "timed out waiting for data";

/// Sends a request to `address` (`host:port`). Returns the status and body, or a one-line reason for the failure.
pub async fn fetch_http_response(
    method: Method,
    address: &str,
    path: &str,
    request_timeout: Duration,
) -> Result<(StatusCode, Bytes), String> {
    fetch_http_with_options(method, &address.into(), path, HttpRequestOptions::default(), request_timeout).await
}

#[derive(Clone, Default)]
pub struct HttpRequestOptions {
    /// JSON body, or empty.
    pub body: Bytes,
    pub authorization: Option<HeaderValue>,
    pub if_match: Option<HeaderValue>,
}

/// Like `fetch_http_response`, with a body and a token.
pub async fn fetch_http_with_options(
    method: Method,
    node: &Endpoint,
    path: &str,
    options: HttpRequestOptions,
    request_timeout: Duration,
) -> Result<(StatusCode, Bytes), String> {
    wait_for_first_lookup(&node.address).await;
    let exchange = async { read_status_and_body(start_http_request(method, node, path, options).await?).await };
    let why = match timeout(request_timeout, exchange).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(why)) => why,
        Err(_) if resolver::is_unresolved(without_scheme(&node.address)) => {
            "its name resolution has timed out; check DNS".to_owned()
        }
        Err(_) => format!("no response within {} ms", request_timeout.as_millis()),
    };
    Err(format!("{node}: {why}"))
}

/// Returns the next chunk of a download, or `None` at its end.
pub async fn next_chunk(body: &mut Incoming, chunk_timeout: Duration) -> Result<Option<Bytes>, String> {
    let frame = timeout(chunk_timeout, body.frame()).await.map_err(|_| DOWNLOAD_TIMED_OUT)?;
    let frame = frame.transpose().map_err(|error| format!("the response was cut off: {error}"))?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// Sends a `GET` and returns the streaming response as soon as its headers arrive. If the status is not 200, the inner
/// error contains the status and the whole body.
pub async fn start_download(
    node: &Endpoint,
    path: &str,
    authorization: Option<HeaderValue>,
    head_timeout: Duration,
) -> Result<Result<Response<Incoming>, (StatusCode, Bytes)>, String> {
    wait_for_first_lookup(&node.address).await;
    let options = HttpRequestOptions { authorization, ..HttpRequestOptions::default() };
    let exchange = async {
        let response = start_http_request(Method::GET, node, path, options).await?;
        match response.status() {
            StatusCode::OK => Ok(Ok(response)),
            _ => read_status_and_body(response).await.map(Err),
        }
    };
    timeout(head_timeout, exchange).await.map_err(|_| DOWNLOAD_TIMED_OUT)?
}

/// Resolves the host name before the request's timeout starts, because a slow lookup can exceed it.
async fn wait_for_first_lookup(address: &str) {
    resolver::wait_for_first_lookup(without_scheme(address)).await;
}

fn without_scheme(address: &str) -> &str {
    address.split_once("://").map_or(address, |(_, host_and_port)| host_and_port)
}

async fn read_status_and_body(response: Response<Incoming>) -> Result<(StatusCode, Bytes), String> {
    read_whole_response(response, HTTP_RESPONSE_BYTES_MAX).await.map(status_and_body)
}

/// Sends a request on a new connection, and returns the response as soon as its headers arrive.
async fn start_http_request(
    method: Method,
    Endpoint { address, ip }: &Endpoint,
    path: &str,
    options: HttpRequestOptions,
) -> Result<Response<Incoming>, String> {
    let scheme = if address.contains("://") { "" } else { "http://" };
    let request = Request::builder().method(method).uri(format!("{scheme}{address}{path}"));
    let request = request.header(header::CONTENT_TYPE, "application/json").body(Full::new(options.body));
    let mut request = request.map_err(|error| error.to_string())?;
    request.headers_mut().extend(options.authorization.map(|value| (header::AUTHORIZATION, value)));
    request.headers_mut().extend(options.if_match.map(|value| (header::IF_MATCH, value)));

    let client = HttpClient::for_ip(request.uri(), *ip, trusted_certs::cli_tls_config())?;
    client.send(request).await.map_err(|error| {
        if error.is_tls_handshake_failure() {
            format!("{error}; use --admin-ca FILE to trust its certificate")
        } else if error.is_non_http_response() {
            "it does not respond in plain HTTP: a port with TLS needs https:// before its address".to_owned()
        } else {
            error.to_string()
        }
    })
}
