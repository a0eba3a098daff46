//! Files for browsers: the chat page at `/`, the official Socket.IO client below `/socket.io/`, and the dashboard, which
//! the admin port serves.

mod blocked_ports;
mod chat_client_files;
mod chat_page;
pub mod dashboard_bundle;
mod inlined_page;
mod socketio_client_bundle;

use axum::{Router, routing::get};
use http::StatusCode;

pub use blocked_ports::is_browser_blocked_port;

/// Routes of the client port if `/` is no namespace of the chat because of workers. The chat page could not work there.
/// `path` is the setting of that name.
pub(crate) fn client_port_routes_for_workers(path: &str) -> Router {
    let page = format!(
        "This is a moim node that holds the Socket.IO connections of workers. It has no pages.\n\
         Let your balancer send the Socket.IO requests at {path}/ here, and all other paths to your program.\n"
    );
    socketio_client_bundle::client_library_routes().route("/", get(page)).fallback(not_found)
}

/// Routes of the client port if the application has its own routes: the Socket.IO client, then `app`.
pub fn client_port_routes_with_app(app: Router) -> Router {
    socketio_client_bundle::client_library_routes().fallback_service(app)
}

/// Routes of the client port.
pub fn client_port_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    socketio_client_bundle::client_library_routes().route("/", get(chat_page::serve_chat_page))
}

/// The response to an unknown path, unless the application has its own routes.
pub(crate) async fn not_found() -> (StatusCode, &'static str) {
    (
        StatusCode::NOT_FOUND,
        "Not found. This is moim's client port; the admin API and the dashboard are on its admin port.\n",
    )
}
