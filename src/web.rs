//! Files for browsers: the chat page at `/`, the official Socket.IO client under `/socket.io/`, and the admin port's
//! dashboard.

mod blocked_ports;
mod chat_client_files;
mod chat_page;
pub mod dashboard_bundle;
mod inlined_page;
mod socketio_client_bundle;

use axum::{Router, routing::get};
use http::StatusCode;

pub use blocked_ports::is_browser_blocked_port;

/// The client port's routes when workers serve the `/` namespace, where the chat page could not work. `path` is the
/// `path` setting.
pub(crate) fn client_port_routes_for_workers(path: &str) -> Router {
    let page = format!(
        "This is a moim node that holds the Socket.IO connections of workers. It has no pages.\n\
         Let your balancer send the Socket.IO requests at {path}/ here, and all other paths to your program.\n"
    );
    socketio_client_bundle::client_library_routes().route("/", get(page)).fallback(not_found)
}

/// The client port's routes when the application has its own: the Socket.IO client, then `app`.
pub fn client_port_routes_with_app(app: Router) -> Router {
    socketio_client_bundle::client_library_routes().fallback_service(app)
}

/// The client port's default routes.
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
