//! The HTTP client: for a node's requests to the application's backend and to its login service, and for a command's requests to a
//! node. The client follows no redirects. Callers set their own timeouts.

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

/// Time for which an idle connection is kept. Servers keep one longer (Node.js: 5 s). So this side closes it first, because a
/// request on a connection that the server is closing is lost.
const HTTP_POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// The `User-Agent` of all requests. Firewalls refuse requests without one.
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("moim/", env!("CARGO_PKG_VERSION")));

/// Extension of a request that is safe to repeat, although it is no `GET`.
#[derive(Clone)]
pub(crate) struct Idempotent;

/// An HTTP client for one address.
pub struct HttpClient {
    direct: PooledHttpsClient<TcpConnector>,
    /// Connections through the proxy that the variable `HTTPS_PROXY` names for this address.
    proxied: Option<PooledHttpsClient<Tunnel<TcpConnector>>>,
    /// The host that is dialed. While it is held, a node refreshes its address.
    host: Option<Host>,
}

type PooledHttpsClient<C> = Client<HttpsConnector<C>, Full<Bytes>>;

impl HttpClient {
    /// Makes a client that uses no proxy. It trusts the certificates of `tls`, or else those that this machine trusts.
    ///
    /// # Errors
    /// If `uri` is an `https://` address and there are no certificates.
    pub fn without_proxy(uri: &Uri, tls: Option<ClientConfig>) -> Result<Self, String> {
        Self::for_ip(uri, None, tls)
    }

    /// Like [`HttpClient::without_proxy`], but dials `ip` if that is given. TLS still verifies the host of `uri`.
    pub(crate) fn for_ip(uri: &Uri, ip: Option<IpAddr>, tls: Option<ClientConfig>) -> Result<Self, String> {
        Ok(Self::new(tls.map_or_else(|| system_tls_config(uri), Ok)?, TcpConnector { ip }, None))
    }

    /// Makes a client with the certificates and the proxy of this machine.
    ///
    /// # Errors
    /// If `uri` is an `https://` address and the machine has no certificates.
    pub fn from_env(uri: &Uri) -> Result<Self, String> {
        let proxy = if uri.scheme() == Some(&Scheme::HTTPS) { Matcher::from_env().intercept(uri) } else { None };
        let dialed = proxy.as_ref().map_or(uri, |proxy| proxy.uri()).host().map(resolver::host);
        let tunnel = proxy.map(|proxy| {
            let tunnel = Tunnel::new(proxy.uri().clone(), TcpConnector::default());
            match proxy.basic_auth() {
                Some(login) => tunnel.with_auth(login.clone()),
                None => tunnel,
            }
        });
        Ok(Self { host: dialed, ..Self::new(system_tls_config(uri)?, TcpConnector::default(), tunnel) })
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

    /// Waits for the first lookup of the host, for a caller that would rather be late than use a saved address.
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
                // Addresses inside the cluster are often missing in `NO_PROXY`.
                Err(error) if error.is_connect() => {}
                response => return response.map_err(HttpRequestError),
            }
        }
        self.direct.request(request).await.map_err(HttpRequestError)
    }

    /// Sends a request, and returns the whole response. Its body may have at most `bytes_max` bytes.
    ///
    /// # Errors
    /// If there is no response, or it is a redirect.
    pub async fn fetch(&self, request: Request<Full<Bytes>>, bytes_max: usize) -> Result<Response<Bytes>, FetchError> {
        let is_idempotent = request.method() == Method::GET || request.extensions().get::<Idempotent>().is_some();
        let response = match self.send(request.clone()).await {
            // An idempotent request is retried once: the server may have closed an idle connection just when the request
            // was written to it. Another one is not retried, because the backend may have used up a ticket in it.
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

/// Reason why [`HttpClient::fetch`] has no usable response.
#[derive(Debug)]
pub struct FetchError {
    /// The text contains nothing of the request.
    pub why: String,
    /// True if no connection could be made.
    pub is_connect: bool,
}

/// Reads the whole body of a response.
///
/// # Errors
/// If the body is cut off, or has more than `bytes_max` bytes.
pub async fn read_whole_response(response: Response<Incoming>, bytes_max: usize) -> Result<Response<Bytes>, String> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await.map_err(|error| root_cause(&*error))?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

pub fn status_and_body(response: Response<Bytes>) -> (StatusCode, Bytes) {
    (response.status(), response.into_body())
}

/// A TLS configuration with the certificates that this machine trusts. They are read only for an `https://` address.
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

/// Reason why a request got no response.
#[derive(Debug)]
pub struct HttpRequestError(legacy::Error);

impl HttpRequestError {
    /// True if the TCP connection was made, and the TLS handshake has failed.
    pub fn is_tls_handshake_failure(&self) -> bool {
        // hyper-rustls reports a handshake as an `io::Error`. The connector has its own type for the errors of TCP.
        self.0.is_connect() && self.0.source().is_some_and(|source| source.is::<io::Error>())
    }

    /// True if the server has sent something that is not HTTP.
    pub fn is_non_http_response(&self) -> bool {
        error_chain(&self.0).any(|cause| cause.downcast_ref().is_some_and(hyper::Error::is_parse))
    }
}

impl fmt::Display for HttpRequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&root_cause(&self.0))
    }
}

/// The innermost cause of an error, which says what happened. hyper's own errors only name the part of the request in which it
/// happened.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    error_chain(error).last().unwrap_or(error).to_string()
}

fn error_chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| error.source())
}
