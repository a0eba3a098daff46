//! Registers the middleware and the connect handler in socketioxide's namespaces.

use std::{collections::BTreeSet, sync::Arc};

use moim_raft::command::Namespace;
use serde_json::value::RawValue;
use socketioxide::{extract::TryData, handler::ConnectHandler};

use super::{SocketExtractor, inherited_seats::InheritedSeats};
use crate::{
    chat::Chat,
    limits::outcomes::ClientCause,
    session::{Sessions, connect_error::ConnectRefusal},
    socketio::{PeerAdapter, SocketIo, SocketRef, namespaces::is_namespace_pattern, service},
    workarounds::dynamic_namespaces::DynamicNamespaces,
};

/// Registers the chat in a namespace. A name with a part in braces is a pattern for dynamic namespaces.
/// A pattern also registers those of its namespaces that are `inherited`: they have clients
/// of the predecessor process.
///
/// These clients all arrive at once. socketioxide would create a namespace for each of the first ones, and all but the
/// last would be cut (see `Hub::add_adapter`).
pub(crate) fn register_namespace(
    chat: &Chat,
    io: &SocketIo,
    ns: &str,
    inherited: &BTreeSet<Namespace>,
) -> Result<(), String> {
    if !ns.starts_with('/') {
        return Err(format!("its name has to begin with a slash, like /{ns}"));
    }
    let (on_middleware, on_connect) = (chat.clone(), chat.clone());
    let pattern = is_namespace_pattern(ns).then(|| Arc::new(DynamicNamespaces::new(io, ns)));
    let middleware_pattern = pattern.clone();
    let middleware = move |socket: SocketRef, auth: TryData<Box<RawValue>>| {
        let (chat, pattern) = (on_middleware.clone(), middleware_pattern.clone());
        async move {
            if let Some((seat, played, barrier)) = InheritedSeats::take(&socket) {
                barrier.wait().await;
                return chat.continue_inherited_seat(socket, seat, played, pattern.as_deref()).await;
            }
            let client = chat.authenticate_and_check(&socket, auth.0.ok()).await;
            let Some(pattern) = pattern else { return chat.run_connect_middleware(socket, client).await };
            let ns = socket.ns().to_owned();
            let client = client.inspect_err(|_| pattern.remove_if_uncounted(&ns));
            let client =
                client.and_then(|client| pattern.count_against_limit(&ns).then_some(client).ok_or(ConnectRefusal::Cut));
            let _kept = pattern.pin_during_connect(&ns);
            chat.run_connect_middleware(socket, client).await
        }
    };
    let handler = move |socket: SocketExtractor| {
        let chat = on_connect.clone();
        async move { chat.give_seat_its_socket(socket).await }
    };
    register_with_pattern(&chat.sessions, io, (ns, pattern.as_deref()), inherited, || {
        handler.clone().with(middleware.clone())
    })
}

/// Registers a handler for a name, or for a pattern and its `inherited` namespaces: see [`register_namespace`].
pub(crate) fn register_with_pattern<C: ConnectHandler<PeerAdapter, T>, T: Send + Sync + 'static>(
    sessions: &Sessions,
    io: &SocketIo,
    (ns, pattern): (&str, Option<&DynamicNamespaces<PeerAdapter>>),
    inherited: &BTreeSet<Namespace>,
    handler: impl Fn() -> C,
) -> Result<(), String> {
    let Some(pattern) = pattern else {
        io.ns(ns.to_owned(), handler());
        return Ok(());
    };
    for name in
        inherited.iter().map(Namespace::as_str).filter(|name| sessions.hub.namespace_pattern_of(name) == Some(ns))
    {
        io.ns(name.to_owned(), handler());
        // The pattern counts the namespace at once, because it removes one that it does not count when it refuses a client.
        // If the pattern is full, the clients of this namespace will have to reconnect.
        pattern.count_against_limit(name);
    }
    io.dyn_ns(ns, handler()).map_err(|e| e.to_string())
}

/// Registers a fallback for all namespaces that this node does not serve.
///
/// `Invalid namespace` is permanent for a stock client. During a rolling restart that adds a namespace, only some nodes
/// have it. So the client is refused only if no live node serves the namespace. Otherwise its transport is cut, and it
/// retries, perhaps on a node that does.
pub fn register_unserved_fallback(chat: &Chat, io: &SocketIo) {
    let (shared_chat, shared_io) = (chat.clone(), io.clone());
    let middleware = move |socket: SocketRef| {
        let (chat, io) = (shared_chat.clone(), shared_io.clone());
        async move {
            let ns = &socket.ns().to_owned();
            let Some(transport) = service::transport_of_socket(&socket) else { return Err(ConnectRefusal::Cut) };
            chat.metrics.outcomes.count_refused_client(ClientCause::Namespace);
            let refusal = match chat.sessions.throttle_unserved_connect(transport.client_address().ip()).await {
                Err(cut) => cut,
                Ok(_permit) => match chat.hub.is_served_elsewhere(ns).await {
                    true => ConnectRefusal::Cut,
                    false => ConnectRefusal::InvalidNamespace,
                },
            };
            // socketioxide has made the namespace for this client, and would keep it for ever.
            if ns != MAIN_NAMESPACE {
                io.delete_ns(ns);
            }
            chat.run_connect_middleware(socket, Err(refusal)).await
        }
    };
    let handler = async |_: SocketRef| {};
    let others = |pattern| io.dyn_ns(pattern, handler.with(middleware.clone())).is_ok();
    if !chat.hub.serves(MAIN_NAMESPACE) {
        io.ns(MAIN_NAMESPACE, handler.with(middleware.clone()));
    }
    // The first pattern matches everything but "/". It conflicts with one such as `/{tenant}`; the second does not.
    if !others("/{*unserved}") && !others("/{first}/{*unserved}") {
        tracing::debug!("the patterns of `namespaces` conflict with a fallback that matches all others");
    }
}

/// The main namespace, which always exists for a client.
const MAIN_NAMESPACE: &str = "/";
