//! Files for browsers: the chat page at `/`, the official Socket.IO client below `/socket.io/`, and the dashboard, which
//! the admin port serves.

mod chat;
mod client;
pub mod dashboard;
mod page;
mod ports;

use axum::{Router, routing::get};

pub use ports::is_refused_by_browsers;

/// Routes of the client port if the application has its own routes: the Socket.IO client, then `app`.
pub fn beside(app: Router) -> Router {
    client::routes().fallback_service(app)
}

/// Routes of the client port.
pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    client::routes().route("/", get(chat::page))
}
