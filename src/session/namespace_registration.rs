//! Registers the connect middleware and handler on socketioxide's namespaces.

use std::{convert::Infallible, pin::pin, sync::Arc};

use moim_raft::command::{Namespace, PidHash};
use serde::Deserialize;
use serde_json::value::RawValue;
use socketioxide::{
    extract::TryData,
    handler::{ConnectHandler, FromConnectParts, Value},
    socket::Socket,
};

use super::{
    Sessions,
    connect::{Admission, run_connect_middleware},
    connect_error::ConnectRefusal,
    pid_hashes,
    refusals::RefusedClient,
};
use crate::{
    client::protocol_mismatch_warnings::MalformedPacket,
    limits::{outcomes::ClientCause, usual_handshake::HandshakeProperty},
    socketio::{PeerAdapter, SocketIo, SocketRef, namespaces::is_namespace_pattern, service},
    workarounds::dynamic_namespaces::NamespaceFactory,
};

const MAIN_NAMESPACE: &str = "/";

struct SocketExtractor(Arc<Socket<PeerAdapter>>);

impl FromConnectParts<PeerAdapter> for SocketExtractor {
    type Error = Infallible;

    fn from_connect_parts(socket: &Arc<Socket<PeerAdapter>>, _: &Option<Value>) -> Result<Self, Infallible> {
        Ok(Self(socket.clone()))
    }
}

/// Creates and deletes the namespaces that match a pattern.
struct PatternFactory<F> {
    io: SocketIo,
    register: F,
}

impl<F: Fn(&SocketIo, &str) + Send + Sync> NamespaceFactory for PatternFactory<F> {
    fn create(&self, ns: &str) -> bool {
        let is_new = self.io.of(ns).is_none();
        if is_new {
            (self.register)(&self.io, ns);
        }
        is_new
    }

    fn delete(&self, ns: &str) {
        self.io.delete_ns(ns);
    }
}

/// Registers a namespace with its owner. A name with a segment in braces is a pattern for dynamic namespaces.
pub fn register_namespace(
    sessions: &Arc<Sessions>,
    owner: &impl Admission,
    io: &SocketIo,
    ns: &str,
) -> Result<(), String> {
    if !ns.starts_with('/') {
        return Err(format!("its name has to begin with a slash, like /{ns}"));
    }
    let owner_for_middleware = owner.clone();
    let owner_for_handler = owner.clone();
    let shared_sessions = sessions.clone();
    let middleware = move |socket: SocketRef, TryData(auth): TryData<Box<RawValue>>| {
        let owner = owner_for_middleware.clone();
        let sessions = shared_sessions.clone();
        if auth.is_err()
            && let Some(transport) = service::transport_of_socket(&socket)
        {
            transport.report_malformed_packet(MalformedPacket::Auth);
        }
        async move {
            let connect = pin!(run_connect_middleware(&sessions, &owner, socket, auth.ok()));
            sessions.transports.track_connect(connect).await
        }
    };
    let handler = move |SocketExtractor(socket)| owner_for_handler.clone().attach_socket(socket);
    let register = move |io: &SocketIo, ns: &str| io.ns(ns.to_owned(), handler.clone().with(middleware.clone()));

    if is_namespace_pattern(ns) {
        return sessions.transports.dynamic_namespaces.add_pattern(ns, PatternFactory { io: io.clone(), register });
    }
    register(io, ns);
    Ok(())
}

/// Registers a fallback for all namespaces that this node does not serve.
///
/// A stock client treats `Invalid namespace` as permanent, but during a rolling restart that adds a namespace, only
/// some nodes have it. The client is therefore refused only if no live node serves the namespace. Otherwise its
/// transport is cut, and it retries, perhaps on a node that does.
pub fn register_unserved_fallback(sessions: &Arc<Sessions>, io: &SocketIo) {
    // `io` will own the middleware, so the middleware must not own `io`. The hub has a weak reference to it.
    let shared_sessions = sessions.clone();
    let middleware = move |socket: SocketRef, TryData(auth): TryData<SessionAuth>| {
        let sessions = shared_sessions.clone();
        async move { Err::<(), _>(refuse_unserved_connect(&sessions, &socket, auth.ok()).await) }
    };

    let unreachable_handler = async |_: SocketRef| {};
    if !sessions.hub.serves(MAIN_NAMESPACE) {
        io.ns(MAIN_NAMESPACE, unreachable_handler.with(middleware.clone()));
    }
    // This pattern matches everything but "/".
    if let Err(error) = io.dyn_ns("/{*unserved}", unreachable_handler.with(middleware)) {
        tracing::debug!(%error, "the fallback for unserved namespaces is not registered");
    }
}

async fn refuse_unserved_connect(sessions: &Sessions, socket: &SocketRef, auth: Option<SessionAuth>) -> ConnectRefusal {
    let ns = &socket.ns().to_owned();
    let Some(transport) = service::transport_of_socket(socket) else { return ConnectRefusal::Cut };

    // This node cannot serve the client, so the refusal is counted whatever the other nodes respond.
    let pid = auth.and_then(|auth| auth.pid_hash(sessions));
    let client = RefusedClient { pid, ..Default::default() };
    let refusal_if_unserved = sessions.count_refusal(ClientCause::Namespace, client, ConnectRefusal::InvalidNamespace);
    sessions.metrics.outcomes.handshakes().count_refusal(&HandshakeProperty::Namespace(ns.clone()));
    transport.settle_arrival();

    let refusal = match sessions.throttle_unserved_connect(transport.client_address().ip()).await {
        Ok(_permit) => {
            let is_valid_name = Namespace::new(ns).is_some();
            let is_served_elsewhere = is_valid_name && sessions.hub.is_served_elsewhere(ns).await;
            if is_served_elsewhere { sessions.send_elsewhere(refusal_if_unserved) } else { refusal_if_unserved }
        }
        Err(throttled) => throttled,
    };

    // socketioxide created the namespace for this client, and would keep it forever.
    if ns != MAIN_NAMESPACE
        && let Some(io) = sessions.hub.io()
    {
        io.delete_ns(ns);
    }
    if sessions.stopping.is_cancelled() || matches!(refusal, ConnectRefusal::Cut) {
        transport.cut();
    }
    refusal
}

#[derive(Deserialize)]
struct SessionAuth {
    pid: String,
}

impl SessionAuth {
    /// The namespace has no owner on this node, so the session may belong to the chat or to a worker.
    fn pid_hash(&self, sessions: &Sessions) -> Option<PidHash> {
        let hashes = [pid_hashes::of_chat(&self.pid), pid_hashes::of_worker(&self.pid)];
        hashes.into_iter().find(|pid| sessions.store.read(|state| state.session_of_pid(pid)).is_some())
    }
}
