//! Opens the HTTP client's TCP connections. It replaces hyper's connector in order to use moim's resolver.

use std::{
    error::Error,
    fmt, io,
    net::IpAddr,
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::BoxFuture};
use http::{Uri, uri::Scheme};
use hyper_util::rt::TokioIo;
use moim_raft::resolver::{self, Remote};
use tokio::net::TcpStream;

#[derive(Clone, Copy, Default)]
pub(super) struct TcpConnector {
    /// If set, this is dialed instead of resolving the URL's host.
    pub ip: Option<IpAddr>,
}

/// A DNS or TCP failure. The type distinguishes it from a TLS handshake failure, which is a bare `io::Error`.
#[derive(Debug)]
pub(super) struct ConnectError(io::Error);

impl tower::Service<Uri> for TcpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let ip = self.ip;
        async move { connect(&uri, ip).await.map(TokioIo::new).map_err(ConnectError) }.boxed()
    }
}

async fn connect(uri: &Uri, ip: Option<IpAddr>) -> io::Result<TcpStream> {
    let host = uri.host().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "the URL has no host"))?;
    let default_port = if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 };
    let port = uri.port_u16().unwrap_or(default_port);
    match ip {
        Some(ip) => TcpStream::connect((ip, port)).await,
        None => resolver::host(host).connect(port, Remote::Unverified).await,
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for ConnectError {}
