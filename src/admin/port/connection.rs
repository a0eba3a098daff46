//! Serves one admin connection. hyper has the connection only while a request is running. Between requests it is back
//! here, where it can be paused, closed, or left to the next process of an upgrade in place.
//!
//! Invariants:
//! - A connection is closed if its caller sends no request within [`ADMIN_HEADER_TIMEOUT`].
//! - A stop or an upgrade never closes an idle connection silently. It first writes a 503 with `executed: false`, which
//!   is the true response to a request that crosses the close. A caller without a request discards it.
//! - A slow caller delays the node's shutdown by little more than [`ADMIN_SHUTDOWN_TIMEOUT`].

use std::{
    convert::Infallible,
    io::{self, Cursor},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::Router;
use http::{HeaderValue, Request, StatusCode, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, join, sink, split},
    net::TcpStream,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::connection_limit::AdminConnectionGuard;
use crate::{
    admin::common::request_response::AdminFailure,
    client::{accept::idle_connections::EVICTION_IDLE_TIME_MIN, pending_work_tracker::JobGuard},
    node::upgrade::admin_port::{AdminPhase, AdminPortControl, IdleAdminConnection},
    tls::PortTls,
};

/// Timeout for a request's headers, counted from the connect or from the previous response.
const ADMIN_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for in-flight responses when the node shuts down.
const ADMIN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a lingering close. Closing a socket with unread input resets it, which can destroy the last response.
const LINGER_TIMEOUT: Duration = Duration::from_millis(250);
const REQUEST_READ_BYTES: usize = 4 << 10;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for S {}

/// Makes an upgrade in place wait, until every clone is dropped or one is released. It is in each request's extensions.
#[derive(Clone)]
pub(super) struct UpgradeHold(Arc<Mutex<Option<JobGuard>>>);

impl UpgradeHold {
    /// Lets an upgrade proceed during this request, which becomes the last one on its connection.
    pub fn release(&self) {
        self.0.lock().take();
    }

    fn is_released(&self) -> bool {
        self.0.lock().is_none()
    }
}

pub(super) struct AdminConnection {
    pub routes: Router,
    pub tls: Option<PortTls>,
    pub slot: AdminConnectionGuard,
    pub control: AdminPortControl,
    pub shutdown: CancellationToken,
}

impl AdminConnection {
    pub async fn serve(self, connection: IdleAdminConnection<TcpStream>) {
        let result = match &self.tls {
            Some(tls) => self.serve_tls(connection, tls).await,
            None => self.serve_plain(connection).await,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "admin connection ended");
        }
    }

    async fn serve_plain(&self, connection: IdleAdminConnection<TcpStream>) -> io::Result<()> {
        match self.serve_requests(connection, None).await? {
            Some(idle) if self.shutdown.is_cancelled() && self.control.is_inherited() => self.leave_to_successor(idle),
            Some(idle) => self.close_idle(idle.stream).await,
            None => Ok(()),
        }
    }

    async fn serve_tls(&self, connection: IdleAdminConnection<TcpStream>, tls: &PortTls) -> io::Result<()> {
        // No other process can continue after the handshake, so an upgrade waits for the whole connection.
        let hold = self.wait_until_unpaused().await;
        if hold.is_none() && self.control.is_inherited() {
            return self.leave_to_successor(connection);
        }
        let stream = tokio::select! {
            biased;
            stream = TlsAcceptor::from(tls.config.clone()).accept(connection.stream) => stream?,
            () = self.wait_for_idle_timeout(Instant::now()) => return Err(io::ErrorKind::TimedOut.into()),
        };
        match self.serve_requests(IdleAdminConnection { stream, unread: Vec::new() }, hold).await? {
            Some(idle) => self.close_idle(idle.stream).await,
            None => Ok(()),
        }
    }

    /// Returns the connection if it is idle at a timeout or at the shutdown, and `None` if it has ended.
    async fn serve_requests<S: Stream>(
        &self,
        mut idle: IdleAdminConnection<S>,
        connection_hold: Option<UpgradeHold>,
    ) -> io::Result<Option<IdleAdminConnection<S>>> {
        let mut idle_since = Instant::now();
        loop {
            let hold = match &connection_hold {
                Some(hold) => Some(hold.clone()),
                None => self.wait_until_unpaused().await,
            };
            let Some(hold) = hold else { return Ok(Some(idle)) };
            let Some(served) = self.serve_arrived_requests(idle, hold, &mut idle_since).await? else { return Ok(None) };
            idle = served;

            idle.unread.reserve(REQUEST_READ_BYTES);
            let bytes = tokio::select! {
                biased;
                () = self.shutdown.cancelled() => return Ok(Some(idle)),
                bytes = idle.stream.read_buf(&mut idle.unread) => bytes?,
                () = self.wait_for_idle_timeout(idle_since) => return Ok(Some(idle)),
            };
            if bytes == 0 {
                return Ok(None);
            }
        }
    }

    /// Serves the requests whose headers have arrived, if any, and moves `idle_since` to the last response. Returns the
    /// connection unless it has ended or become a worker link.
    async fn serve_arrived_requests<S: Stream>(
        &self,
        IdleAdminConnection { stream, unread }: IdleAdminConnection<S>,
        hold: UpgradeHold,
        idle_since: &mut Instant,
    ) -> io::Result<Option<IdleAdminConnection<S>>> {
        let has_served = AtomicBool::new(false);
        let service = service_fn(|request| {
            has_served.store(true, Relaxed);
            self.respond(request, hold.clone())
        });
        let (reader, writer) = split(stream);
        let io = TokioIo::new(join(Cursor::new(unread).chain(reader), writer));
        // hyper's header timeout is its only way to stop between two requests without closing the connection.
        let mut http = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(Duration::ZERO)
            .serve_connection(io, service)
            .with_upgrades();
        let shutdown_timeout = async {
            self.shutdown.cancelled().await;
            sleep(ADMIN_SHUTDOWN_TIMEOUT).await;
        };
        let result = tokio::select! {
            result = &mut http => result,
            () = shutdown_timeout => return Err(io::ErrorKind::TimedOut.into()),
        };
        if has_served.load(Relaxed) {
            *idle_since = Instant::now();
        }

        let Some(http1::Parts { io, read_buf, .. }) = http.into_parts() else { return Ok(None) };
        let (reader, writer) = io.into_inner().into_inner();
        let mut stream = reader.into_inner().1.unsplit(writer);
        match result {
            Err(error) if error.is_timeout() => Ok(Some(IdleAdminConnection { stream, unread: read_buf.into() })),
            Err(error) => Err(io::Error::other(error)),
            Ok(()) => {
                _ = timeout(LINGER_TIMEOUT, copy(&mut stream, &mut sink())).await;
                Ok(None)
            }
        }
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        hold: UpgradeHold,
    ) -> Result<axum::response::Response, Infallible> {
        self.slot.record_request();
        request.extensions_mut().insert(hold.clone());
        let mut response = self.routes.clone().oneshot(request).await?;
        let is_last = hold.is_released() || self.must_close();
        if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }

    /// Returns `None` at the shutdown.
    async fn wait_until_unpaused(&self) -> Option<UpgradeHold> {
        let job = self.shutdown.run_until_cancelled(self.control.begin_job()).await?;
        Some(UpgradeHold(Arc::new(Mutex::new(Some(job)))))
    }

    fn must_close(&self) -> bool {
        self.slot.evicted.is_cancelled() || self.shutdown.is_cancelled() || self.is_closed_in(self.control.phase())
    }

    fn is_closed_in(&self, phase: AdminPhase) -> bool {
        self.tls.is_some() && phase != AdminPhase::Serving
    }

    /// The timeout is shorter once the connection [must close](Self::must_close). A busy caller still sends another
    /// request by then, and learns of the close from the response.
    async fn wait_for_idle_timeout(&self, idle_since: Instant) {
        sleep_until(idle_since + EVICTION_IDLE_TIME_MIN).await;
        let mut phase = self.control.subscribe();
        tokio::select! {
            () = sleep_until(idle_since + ADMIN_HEADER_TIMEOUT) => {}
            () = self.slot.evicted.cancelled() => {}
            () = self.shutdown.cancelled() => {}
            _ = phase.wait_for(|phase| self.is_closed_in(*phase)) => {}
        }
    }

    fn leave_to_successor(&self, idle: IdleAdminConnection<TcpStream>) -> io::Result<()> {
        self.control.keep_connection(IdleAdminConnection { stream: idle.stream.into_std()?, unread: idle.unread });
        Ok(())
    }

    async fn close_idle(&self, mut stream: impl Stream) -> io::Result<()> {
        if !self.shutdown.is_cancelled() && self.control.phase() == AdminPhase::Serving {
            return Ok(());
        }
        let body = AdminFailure::node_stopping().to_json().to_string();
        let response = format!(
            "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        let respond_and_linger = async {
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await?;
            copy(&mut stream, &mut sink()).await.map(drop)
        };
        timeout(LINGER_TIMEOUT, respond_and_linger).await.unwrap_or(Ok(()))
    }
}
