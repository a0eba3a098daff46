//! Reads and writes one worker's connection.
//!
//! A *barrier* holds back a worker's later messages until this node has played a given log operation.

use std::{convert::Infallible, io, mem, time::Duration};

use moim_raft::command::WorkerId;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    task::coop::consume_budget,
    time::{Instant, timeout},
};

use super::{
    Workers,
    frame::{Payload, encode_frame, read_frame},
    link::{Link, LinkSignals},
    message::{Feature, Hello, NodeMessage},
    router::{LinkRefusal, Router},
};
use crate::{limits::log_throttle::LogThrottle, session::backpressure::BackpressureBudget};

const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a closed connection's last messages may wait at a barrier. The operations that they are waiting for may
/// have been lost with the worker.
const LAST_INPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// The total time that a burst may wait for its clients. All other output on this link waits as long.
const BACKPRESSURE_BUDGET: Duration = Duration::from_secs(3);
const READ_BUFFER_BYTES: usize = 64 << 10;
const LABEL_CHARS_MAX: usize = 128;

static CORS_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));

impl Workers {
    /// Serves a worker until its connection ends, or its token is `revoked`.
    pub async fn serve(&self, stream: impl AsyncRead + AsyncWrite, revoked: impl Future<Output = ()>) {
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = BufReader::with_capacity(READ_BUFFER_BYTES, reader);
        let Ok(Ok((mut hello, _))) = timeout(HELLO_TIMEOUT, read_frame::<Hello>(&mut reader)).await else {
            tracing::debug!("a worker's connection ended without a hello");
            return;
        };
        sanitize_labels(&mut hello);
        self.warn_if_cors_is_ignored(&hello);

        let worker = hello.worker;
        let applied_sequence = self.sessions.store.read(|state| state.worker_sequence(worker)).unwrap_or(0);
        let opened = self.router().open_link(hello, applied_sequence);
        let signals = match opened {
            Ok(signals) => signals,
            Err(LinkRefusal::Pausing) => return,
            Err(LinkRefusal::OtherProgram(message)) => {
                let frame = encode_frame(&NodeMessage::Refused { message: &message }, &Payload::default());
                // Let the worker close first. If the node closed with frames still unread, the connection would be
                // reset and the refusal lost.
                let refuse = async {
                    writer.write_all(&frame).await?;
                    writer.shutdown().await?;
                    tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
                };
                _ = timeout(HELLO_TIMEOUT, refuse).await;
                return;
            }
        };

        let error = tokio::select! {
            biased;
            Err(error) = self.write_frames(worker, &signals, writer) => error,
            Err(error) = self.read_frames(worker, &signals, reader) => error,
            () = signals.closed.cancelled() => return,
            () = revoked => io::Error::other("its token is no longer valid"),
        };
        let why = if error.kind() == io::ErrorKind::UnexpectedEof {
            "it has closed the connection".into()
        } else {
            error.to_string()
        };
        self.wait_for_last_input(worker, &signals).await;
        let mut router = self.router();
        // If the link was closed meanwhile, the worker may have a newer one, which must stay open.
        if !signals.closed.is_cancelled() {
            router.close_link(worker, &why);
        }
    }

    fn warn_if_cors_is_ignored(&self, hello: &Hello) {
        let ignores_cors = !hello.emit_only && !hello.has(Feature::Cors);
        if self.program_decides_origins && ignores_cors && CORS_LOG_THROTTLE.is_due("package") {
            tracing::warn!(
                worker = hello.name,
                "pages from any origin can reach this worker's app, because its package is too old to apply the cors \
                 option. Set origins on the nodes, or install the package from \"moim worker package\""
            );
        }
    }

    /// Waits for a closed connection's last messages to pass their barrier, since a worker may exit right after them.
    async fn wait_for_last_input(&self, worker: WorkerId, signals: &LinkSignals) {
        {
            let mut router = self.router();
            let has_input = router.tables.links.get(&worker).is_some_and(|link| link.has_input());
            if !has_input || signals.closed.is_cancelled() {
                return;
            }
            router.begin_stop(worker);
        }
        let is_done = |router: &Router| router.tables.links.get(&worker).is_none_or(|link| !link.has_input());
        _ = timeout(LAST_INPUT_TIMEOUT, self.wait_for(|router| is_done(router).then_some(()))).await;
    }

    async fn read_frames(
        &self,
        worker: WorkerId,
        signals: &LinkSignals,
        mut reader: impl AsyncRead + Unpin,
    ) -> io::Result<Infallible> {
        let mut budget = BackpressureBudget::with_maximum(BACKPRESSURE_BUDGET, Instant::now());
        let is_full = |router: &Router| router.tables.links.get(&worker).is_some_and(Link::is_full_behind_fence);
        loop {
            let (message, payload) = read_frame(&mut reader).await?;
            let (half_full_seats, waits_for_fence) = {
                let mut router = self.router();
                check_open(signals)?;
                router.receive(worker, message, payload);
                (mem::take(&mut router.half_full), is_full(&router))
            };
            if waits_for_fence {
                self.wait_for(|router| (!is_full(router)).then_some(())).await;
            }
            budget.wait_for_seat_capacity(&half_full_seats).await;
            consume_budget().await;
        }
    }

    /// Returns only if the link is closed. After a failed write it stays pending, so that `read_frames` can still
    /// handle the worker's last messages.
    async fn write_frames(
        &self,
        worker: WorkerId,
        signals: &LinkSignals,
        mut writer: impl AsyncWrite + Unpin,
    ) -> io::Result<Infallible> {
        loop {
            signals.has_output.notified().await;
            let frames = {
                let mut router = self.router();
                check_open(signals)?;
                router.take_output(worker)
            };
            if writer.write_all(&frames).await.is_err() || writer.flush().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

fn sanitize_labels(hello: &mut Hello) {
    let labels = hello.move_version.iter_mut().chain(&mut hello.handover_version).chain([&mut hello.name]);
    for label in labels {
        *label = label.chars().filter(|c| !c.is_control()).take(LABEL_CHARS_MAX).collect();
    }
}

/// Fences off a connection whose worker has opened a newer one. The caller must hold the router's lock.
fn check_open(signals: &LinkSignals) -> io::Result<()> {
    if signals.closed.is_cancelled() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
}
