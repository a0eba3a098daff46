//! Files for browsers: the chat page at `/`, the official Socket.IO client below `/socket.io/`, and the dashboard, which
//! the admin port serves.

mod blocked_ports;
mod chat;
mod client;
pub mod dashboard;
mod page;

use axum::{Router, routing::get};

pub use blocked_ports::is_refused_by_browsers;

/// Routes of the client port if the application has its own routes: the Socket.IO client, then `app`.
pub fn routes_with_app(app: Router) -> Router {
    client::routes().fallback_service(app)
}

/// Routes of the client port.
pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    client::routes().route("/", get(chat::page))
}
