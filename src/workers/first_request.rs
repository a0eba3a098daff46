//! Passes a client's first request to a worker, so that the application can check its origin or refuse the handshake.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::FutureExt;
use http::request::Parts;
use serde_json::json;
use tokio::time::timeout;

use super::Workers;
use crate::client::{
    engineio::{
        cross_origin::{CorsCheck, CorsDecision, is_cross_origin_handshake},
        handshake_check::{HandshakeCheck, HandshakeTicket},
    },
    request::query_param,
};

/// If a worker takes longer, the page may read the handshake, and the worker decides at its CONNECT.
const CORS_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// If a worker's middleware takes longer, the handshake succeeds, and the worker can still refuse the CONNECT.
const HANDSHAKE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl Workers {
    /// Returns a CORS check if the application's `cors` option governs the whole port. If the port also serves the
    /// chat, which allows every origin, the worker can only refuse the CONNECT.
    pub fn cors_check(self: &Arc<Self>, has_other_namespaces: bool) -> Option<CorsCheck> {
        let workers = self.clone();
        let check = move |request: &Parts, address| {
            let is_polling = true;
            let request = workers.encode_request(request, address, is_polling);
            let pending = workers.router().request_cors_decision(request);
            async move {
                let receiver = pending?;
                let Ok(Ok(decision)) = timeout(CORS_CHECK_TIMEOUT, receiver).await else { return None };
                decision
            }
            .boxed()
        };
        (self.is_enabled() && self.program_decides_origins && !has_other_namespaces).then(|| Arc::new(check) as _)
    }

    /// Lets the application refuse handshakes, unless they may be for the chat: a handshake names no namespace. Also
    /// stores `shares_connections`, which every encoded request reports.
    pub fn handshake_check(self: &Arc<Self>, shares_connections: bool) -> Option<HandshakeCheck> {
        _ = self.shares_connections.set(shares_connections);
        let workers = self.clone();
        let check = move |request: &Parts, address| {
            let is_polling = query_param(&request.uri, "transport") != Some("websocket");
            let pending =
                workers.router().request_handshake_check(|| workers.encode_request(request, address, is_polling));
            let workers = workers.clone();
            async move {
                let Some((ticket, receiver)) = pending else { return Ok(None) };
                // Only a refusal is ever sent. A closed channel or a timeout admits the client.
                let Ok(Ok(refusal)) = timeout(HANDSHAKE_CHECK_TIMEOUT, receiver).await else { return Ok(Some(ticket)) };
                workers.count_refusal(Default::default());
                Err(refusal)
            }
            .boxed()
        };
        (self.is_enabled() && !shares_connections).then(|| Arc::new(check) as _)
    }

    /// Encodes a request as JSON for a worker. Header bytes are read as Latin-1, as in Node.js.
    pub(super) fn encode_request(&self, request: &Parts, address: SocketAddr, is_polling: bool) -> String {
        let headers = request
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), String::from_iter(value.as_bytes().iter().copied().map(char::from))));
        let request = json!({
            "url": request.uri.to_string(),
            "headers": Vec::from_iter(headers),
            "address": address.ip(),
            "port": address.port(),
            "secure": self.is_client_port_encrypted,
            "transport": if is_polling { "polling" } else { "websocket" },
            "cross_origin": self.program_decides_origins && is_cross_origin_handshake(request),
            "cors_checked": request.extensions.get::<CorsDecision>().is_some(),
            "ticket": request.extensions.get::<HandshakeTicket>().map(|ticket| ticket.0),
            "shared": self.shares_connections.get(),
        });
        request.to_string()
    }
}
