//! Files for browsers: the chat page at `/`, the official Socket.IO client below `/socket.io/`, and the dashboard, which
//! the admin port serves.

mod blocked_ports;
mod chat_page;
pub mod dashboard_bundle;
mod inlined_page;
mod socketio_client_bundle;

use axum::{Router, routing::get};

pub use blocked_ports::is_browser_blocked_port;

const WORKERS_ONLY_PAGE: &str = "This is a moim node that holds the Socket.IO connections of workers. It has no pages.\n\
    Let your balancer send /socket.io/ here, and all other paths to your program.\n";

/// Routes of the client port if `/` is no namespace of the chat because of workers. The chat page could not work there.
pub(crate) fn client_port_routes_for_workers() -> Router {
    socketio_client_bundle::client_library_routes().route("/", get(WORKERS_ONLY_PAGE))
}

/// Routes of the client port if the application has its own routes: the Socket.IO client, then `app`.
pub fn client_port_routes_with_app(app: Router) -> Router {
    socketio_client_bundle::client_library_routes().fallback_service(app)
}

/// Routes of the client port.
pub fn client_port_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    socketio_client_bundle::client_library_routes().route("/", get(chat_page::serve_chat_page))
}
