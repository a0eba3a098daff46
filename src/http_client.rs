//! The HTTP client that a node uses to reach the application's backend and login service, and that the CLI uses to
//! reach a node. It follows no redirects, and callers set their own timeouts.

mod connector;

use std::{error::Error, fmt, io, iter, net::IpAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header, uri::Scheme};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::{
        legacy::{self, Client, connect::proxy::Tunnel},
        proxy::matcher::Matcher,
    },
    rt::{TokioExecutor, TokioTimer},
};
use moim_raft::resolver::{self, Host};
use rustls::{ClientConfig, RootCertStore};

use self::connector::TcpConnector;
use crate::tls::crypto_provider;

#[doc(hidden)]
pub use crate::aliases::http_client::*;

/// Shorter than servers' idle timeouts (Node.js: 5 s), so that this side closes first. A request is lost if it is sent
/// on a connection that the server is closing.
const HTTP_POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Firewalls refuse requests without a `User-Agent`.
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("moim/", env!("CARGO_PKG_VERSION")));

/// A request extension that marks a non-`GET` request as safe to retry.
#[derive(Clone)]
pub(crate) struct Idempotent;

/// An HTTP client for one address.
pub struct HttpClient {
    direct: PooledHttpsClient<TcpConnector>,
    /// Connections through the proxy that `HTTPS_PROXY` names for this address.
    proxied: Option<PooledHttpsClient<Tunnel<TcpConnector>>>,
    /// The host to dial, set only by `from_env`. The resolver keeps its address fresh while this is held.
    host: Option<Host>,
}

type PooledHttpsClient<C> = Client<HttpsConnector<C>, Full<Bytes>>;

impl HttpClient {
    /// Creates a client that uses no proxy. It trusts the certificates in `tls`, or else the system's.
    ///
    /// # Errors
    /// If `uri` is an `https://` address and there are no certificates.
    pub fn without_proxy(uri: &Uri, tls: Option<ClientConfig>) -> Result<Self, String> {
        Self::for_ip(uri, None, tls)
    }

    /// Like [`HttpClient::without_proxy`], but dials `ip` if given. TLS still verifies the host in `uri`.
    pub(crate) fn for_ip(uri: &Uri, ip: Option<IpAddr>, tls: Option<ClientConfig>) -> Result<Self, String> {
        let tls = match tls {
            Some(tls) => tls,
            None => system_tls_config(uri)?,
        };
        Ok(Self::new(tls, TcpConnector { ip }, None))
    }

    /// Creates a client that uses the system's certificates and proxy.
    ///
    /// # Errors
    /// If `uri` is an `https://` address and the machine has no certificates.
    pub fn from_env(uri: &Uri) -> Result<Self, String> {
        let proxy = if uri.scheme() == Some(&Scheme::HTTPS) { Matcher::from_env().intercept(uri) } else { None };
        let dialed_uri = proxy.as_ref().map_or(uri, |proxy| proxy.uri());
        let host = dialed_uri.host().map(resolver::host);
        let tunnel = proxy.map(|proxy| {
            let tunnel = Tunnel::new(proxy.uri().clone(), TcpConnector::default());
            match proxy.basic_auth() {
                Some(login) => tunnel.with_auth(login.clone()),
                None => tunnel,
            }
        });
        Ok(Self { host, ..Self::new(system_tls_config(uri)?, TcpConnector::default(), tunnel) })
    }

    fn new(tls: ClientConfig, direct: TcpConnector, tunnel: Option<Tunnel<TcpConnector>>) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(HTTP_POOL_IDLE_TIMEOUT);
        let connector = || HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_or_http().enable_http1();
        Self {
            direct: builder.build(connector().wrap_connector(direct)),
            proxied: tunnel.map(|tunnel| builder.build(connector().wrap_connector(tunnel))),
            host: None,
        }
    }

    /// Waits for the host's first DNS lookup. Until then, requests may go to a saved address that is out of date.
    pub(crate) async fn wait_for_first_lookup(&self) {
        if let Some(host) = &self.host {
            host.wait_for_first_lookup().await;
        }
    }

    /// Sends a request once, and returns the response as soon as its head has arrived.
    pub async fn send(&self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>, HttpRequestError> {
        request.headers_mut().insert(header::USER_AGENT, USER_AGENT);
        if let Some(proxied) = &self.proxied {
            match proxied.request(request.clone()).await {
                // Fall back to a direct connection, because cluster addresses are often missing from `NO_PROXY`.
                Err(error) if error.is_connect() => {}
                response => return response.map_err(HttpRequestError),
            }
        }
        self.direct.request(request).await.map_err(HttpRequestError)
    }

    /// Sends a request and returns the whole response, whose body is limited to `bytes_max` bytes.
    ///
    /// # Errors
    /// If there is no response, or it is a redirect.
    pub async fn fetch(&self, request: Request<Full<Bytes>>, bytes_max: usize) -> Result<Response<Bytes>, FetchError> {
        let is_idempotent = request.method() == Method::GET || request.extensions().get::<Idempotent>().is_some();
        let response = match self.send(request.clone()).await {
            // The server may have closed an idle connection just as the request was written, so retry once. A request
            // that is not idempotent may carry a single-use ticket that the backend has already consumed.
            Err(error) if !error.0.is_connect() && is_idempotent => self.send(request).await,
            response => response,
        };
        let response =
            response.map_err(|error| FetchError { why: error.to_string(), is_connect: error.0.is_connect() })?;
        let unusable = |why| FetchError { why, is_connect: false };
        if response.status().is_redirection() {
            return Err(unusable(format!(
                "status {}, a redirect, which is not followed: use the URL that it points to, or let this one respond \
                 without a login",
                response.status().as_u16()
            )));
        }
        read_whole_response(response, bytes_max).await.map_err(unusable)
    }
}

#[derive(Debug)]
pub struct FetchError {
    /// Never quotes the request.
    pub why: String,
    pub is_connect: bool,
}

/// # Errors
/// If the body is truncated, or exceeds `bytes_max` bytes.
pub async fn read_whole_response(response: Response<Incoming>, bytes_max: usize) -> Result<Response<Bytes>, String> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.map_err(|error| root_cause(&*error))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

pub fn status_and_body(response: Response<Bytes>) -> (StatusCode, Bytes) {
    (response.status(), response.into_body())
}

/// Builds a TLS configuration with the system's root certificates, which are loaded only for an `https://` address.
fn system_tls_config(uri: &Uri) -> Result<ClientConfig, String> {
    let tls = ClientConfig::builder_with_provider(crypto_provider());
    let tls = tls.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let tls = if uri.scheme() == Some(&Scheme::HTTPS) {
        tls.with_native_roots().map_err(|error| {
            format!(
                "this machine has no CA certificates to verify it with ({error}); install ca-certificates or set \
                 SSL_CERT_FILE"
            )
        })?
    } else {
        tls.with_root_certificates(RootCertStore::empty())
    };
    Ok(tls.with_no_client_auth())
}

/// Why a request got no response.
#[derive(Debug)]
pub struct HttpRequestError(legacy::Error);

impl HttpRequestError {
    /// True if TCP connected but the TLS handshake failed.
    pub fn is_tls_handshake_failure(&self) -> bool {
        // hyper-rustls reports a failed handshake as an `io::Error`, whereas TCP errors have the connector's type.
        self.0.is_connect() && self.0.source().is_some_and(|source| source.is::<io::Error>())
    }

    pub fn is_non_http_response(&self) -> bool {
        error_chain(&self.0).any(|cause| cause.downcast_ref().is_some_and(hyper::Error::is_parse))
    }
}

impl fmt::Display for HttpRequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&root_cause(&self.0))
    }
}

/// Returns the innermost cause, which says what happened. hyper's own errors only name the stage that failed.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    error_chain(error).last().unwrap_or(error).to_string()
}

fn error_chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}
