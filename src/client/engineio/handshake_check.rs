//! Lets an application refuse a handshake. A stock client only backs off and counts attempts if the handshake fails.

use std::{net::SocketAddr, sync::Arc};

use axum::body::Body;
use futures_util::future::BoxFuture;
use http::{Response, StatusCode, request::Parts};
use serde::Deserialize;

use super::long_poll::uncached_text_response;

/// Asks the application whether to accept a handshake from this address.
pub type HandshakeCheck = Arc<dyn Fn(&Parts, SocketAddr) -> BoxFuture<'static, HandshakeVerdict> + Send + Sync>;

/// There is no ticket if the application was not asked.
pub type HandshakeVerdict = Result<Option<HandshakeTicket>, HandshakeRefusal>;

/// A request extension that identifies the check, so that the application does not repeat it at the CONNECT.
#[derive(Clone, Copy)]
pub struct HandshakeTicket(pub u64);

#[derive(Deserialize)]
pub struct HandshakeRefusal {
    status: u16,
    body: String,
}

impl HandshakeRefusal {
    pub(super) fn into_response(self) -> Response<Body> {
        let length = self.body.len();
        let mut response = uncached_text_response(Body::from(self.body), length);
        *response.status_mut() = match StatusCode::from_u16(self.status) {
            // A load balancer would conclude that this node is unavailable.
            Ok(StatusCode::SERVICE_UNAVAILABLE) => StatusCode::INTERNAL_SERVER_ERROR,
            Ok(status) if status.is_client_error() || status.is_server_error() => status,
            _ => StatusCode::FORBIDDEN,
        };
        response
    }
}
