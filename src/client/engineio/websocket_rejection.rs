//! Rejects a WebSocket for a transient reason, by accepting it, sending Engine.IO's OPEN packet, and closing it.
//!
//! The WebSocket is accepted first because a stock client with `tryAllTransports` takes any other refusal to mean that
//! the network blocks WebSockets, and then keeps long-polling for as long as it is connected. A briefly open WebSocket
//! makes it retry from the start, perhaps on another node. C# is the exception: see `library_quirks`.
//!
//! The OPEN packet also resets the client's backoff, so repeated rejections are [held](crate::client::refusal_holds).

use std::{net::IpAddr, sync::Arc, time::Duration};

use http::HeaderMap;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, copy, sink},
    time::timeout,
};

use crate::{
    client::{
        credentials::StableCredentials,
        refusal_backoff::{ClientKey, TemporaryRefusal},
        refusal_holds::RefusalHolds,
    },
    packet::{
        frame::{CLOSE_RESTART_FRAME, read_masked_text_frame, text_frame},
        head::SocketIoPacketHead,
    },
};

/// The timeout for a rejected client's CONNECT, by which the client is recognised.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a rejected client to close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const DISCARDED_BYTES_MAX: u64 = 1 << 20;
/// Engine.IO's OPEN packet with a placeholder for the id, because no session is created.
const PLACEHOLDER_OPEN_PACKET: &[u8] =
    br#"0{"sid":"none","upgrades":[],"pingInterval":25000,"pingTimeout":20000,"maxPayload":1000000}"#;

/// The node's state, as far as it decides how long a rejected client is held.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct NodeCondition {
    /// The node's reason for admitting nobody, if it has one.
    pub admission: Result<(), &'static str>,
    pub other_node_may_serve: bool,
}

#[derive(Clone)]
pub struct RejectionHolds {
    pub holds: Arc<RefusalHolds>,
    /// Returns `None` if the node drains or stops. It holds nobody then.
    pub condition: Arc<dyn Fn() -> Option<NodeCondition> + Send + Sync>,
}

pub(super) struct WebSocketRejection {
    pub upgrade: OnUpgrade,
    pub address: IpAddr,
    pub headers: HeaderMap,
    pub needs_close_frame: bool,
    /// `None` if the WebSocket is closed at once, however often the client tries.
    pub holds: Option<RejectionHolds>,
}

impl WebSocketRejection {
    pub async fn run(self) -> Option<()> {
        let Self { upgrade, address, headers, needs_close_frame, holds } = self;
        let mut io = TokioIo::new(timeout(CLOSE_TIMEOUT, upgrade).await.ok()?.ok()?);
        // A new connection's send buffer has capacity for these few bytes, so no write waits for the client.
        io.write_all(&text_frame(PLACEHOLDER_OPEN_PACKET)).await.ok()?;
        io.flush().await.ok()?;

        if let Some(RejectionHolds { holds, condition }) = holds
            && let Some(initial) = condition()
        {
            let refusal = TemporaryRefusal {
                client: read_client_key(&mut io, address, headers).await,
                other_node_may_serve: initial.other_node_may_serve,
                is_node_unready: initial.admission.is_err(),
            };
            tokio::select! {
                () = holds.hold_handshake(refusal, || condition() == Some(initial)) => {}
                () = discard_until_closed(&mut io) => {}
            }
        }

        let close = async {
            if needs_close_frame {
                io.write_all(&CLOSE_RESTART_FRAME).await.ok()?;
            }
            io.shutdown().await.ok()?;
            // Closing first would reset the connection and might lose the response.
            discard_until_closed(&mut io).await;
            Some(())
        };
        timeout(CLOSE_TIMEOUT, close).await.ok()?
    }
}

/// A client that sends no CONNECT in time is recognised by its address and headers alone.
async fn read_client_key(io: &mut (impl AsyncRead + Unpin), address: IpAddr, headers: HeaderMap) -> ClientKey {
    let packet = timeout(CONNECT_TIMEOUT, read_masked_text_frame(io)).await.ok().flatten().unwrap_or_default();
    let (ns, auth) = SocketIoPacketHead::read(&packet).map(|head| (head.ns, head.rest)).unwrap_or_default();
    let text = |bytes| str::from_utf8(bytes).unwrap_or_default();
    let auth = text(auth.unwrap_or_default());
    ClientKey::new(address, text(ns), auth, &StableCredentials::new(auth, &headers))
}

async fn discard_until_closed(io: &mut (impl AsyncRead + Unpin)) {
    _ = copy(&mut io.take(DISCARDED_BYTES_MAX), &mut sink()).await;
}
