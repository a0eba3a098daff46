//! Files for browsers: the chat page at `/`, the official Socket.IO client below `/socket.io/`, and the dashboard, which
//! the admin port serves.

mod blocked_ports;
mod chat_page;
mod client;
pub mod dashboard;
mod inlined_page;

use axum::{Router, routing::get};

pub use blocked_ports::is_browser_blocked_port;

/// Routes of the client port if the application has its own routes: the Socket.IO client, then `app`.
pub fn client_port_routes_with_app(app: Router) -> Router {
    client::client_library_routes().fallback_service(app)
}

/// Routes of the client port.
pub fn client_port_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    client::client_library_routes().route("/", get(chat_page::serve_chat_page))
}
