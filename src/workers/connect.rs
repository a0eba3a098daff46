//! Handles a CONNECT to a namespace of workers.
//!
//! ```text
//! middleware   wait for a worker ─▶ resume the client's session, if it has one ─▶ the worker's verdict
//! handler      (socketioxide has written the reply) ─▶ missed events, those that have waited, then live ones
//! ```

use std::{collections::BTreeSet, sync::Arc};

use moim_raft::command::{Namespace, Position, Sid};
use serde_json::value::RawValue;
use socketioxide::{extract::TryData, handler::ConnectHandler};
use tokio::time::timeout;

use super::{
    Workers,
    message::SocketId,
    output::{SocketOutput, flush_and_close},
    recovery::{RecoveryRequest, pid_hash},
    socket_handlers::SocketForwarder,
    socket_table::Verdict,
};
use crate::{
    chat::connect::{inherited_seats::InheritedSeats, register_with_pattern},
    limits::outcomes::ClientCause,
    session::{
        connect_error::ConnectRefusal,
        random_ids::{PID_CHARS, random_text},
    },
    socketio::{PeerAdapter, SocketIo, SocketRef, SocketSink, namespaces::is_namespace_pattern, service},
    workarounds::{connect_reply, dynamic_namespaces::DynamicNamespaces},
};

/// A socket that is about to get its CONNECT reply.
pub struct Admission {
    pub socket: SocketId,
    pub sid: Sid,
    /// Empty for a connection that is inherited in an upgrade in place.
    pub reply: Vec<u8>,
    /// Position up to which the client has everything. `None` without recovery.
    pub offset: Option<Position>,
}

/// The output of a socket, until the connect handler takes it.
#[derive(Clone)]
struct PendingOutput(Arc<SocketOutput>);

impl Workers {
    /// Registers the namespaces of workers in socketioxide.
    pub fn register(self: &Arc<Self>, io: &SocketIo) -> Result<(), String> {
        let inherited: BTreeSet<_> = self.router().tables.sockets.namespaces().filter_map(Namespace::new).collect();
        for ns in &self.namespaces.entries {
            let pattern = is_namespace_pattern(ns).then(|| Arc::new(DynamicNamespaces::new(io, ns)));
            let (workers, counted, sessions) = (self.clone(), pattern.clone(), self.sessions.clone());
            let middleware = move |socket: SocketRef, auth: TryData<Box<RawValue>>| {
                let (workers, pattern) = (workers.clone(), counted.clone());
                async move {
                    let auth = auth.0.map_or_else(|_| "{}".to_owned(), |auth| auth.get().to_owned());
                    let result = workers.run_middleware(&socket, auth, pattern.as_deref()).await;
                    result.inspect_err(|_| pattern.iter().for_each(|pattern| pattern.remove_if_uncounted(socket.ns())))
                }
            };
            let handler = move |socket: SocketRef| {
                if let Some(PendingOutput(output)) = socket.extensions.remove() {
                    match SocketSink::new(&sessions.hub, socket, output.transport.clone()) {
                        Some(sink) => output.open(sink.with_limit(sessions.limits.queue_bytes_max)),
                        None => output.transport.cut(),
                    }
                }
                async {}
            };
            register_with_pattern(&self.sessions, io, (ns, pattern.as_deref()), &inherited, || {
                handler.clone().with(middleware.clone())
            })
            .map_err(|why| format!("the namespace {ns} cannot be served: {why}"))?;
        }
        Ok(())
    }

    async fn run_middleware(
        self: &Arc<Self>,
        socket: &SocketRef,
        auth: String,
        pattern: Option<&DynamicNamespaces<PeerAdapter>>,
    ) -> Result<(), ConnectRefusal> {
        let (ns, transport) = (socket.ns(), service::transport_of_socket(socket).ok_or(ConnectRefusal::Cut)?);
        let output = SocketOutput::new(transport.clone(), self.sessions.metrics.slow_consumers_counter());
        let _pinned = pattern.map(|pattern| pattern.pin_during_connect(ns));
        let admission = tokio::select! {
            biased;
            result = timeout(self.timeout, self.admit(socket, &output, auth)) => result.unwrap_or(Err(ConnectRefusal::Cut)),
            () = transport.closed() => Err(ConnectRefusal::Cut),
        };
        let has_namespace = |sid| {
            pattern.is_none_or(|it| it.count_against_limit(ns) && self.sessions.hub.name(socket, sid, &transport))
        };
        let admission = match &admission {
            Ok(admission) if has_namespace(&admission.sid) => admission,
            Ok(_) | Err(ConnectRefusal::Cut) => {
                transport.cut();
                let mut router = self.router();
                router.client_of(&transport).inspect(|client| router.cut_client(*client));
                return Err(ConnectRefusal::Cut);
            }
            Err(refusal) => return Err(refusal.clone()),
        };
        admission.offset.inspect(|offset| transport.set_initial_offset(ns, &self.sessions.encoder.offset(*offset)));
        transport.substitute_outbound_packet(connect_reply::connect_reply_substitution(
            ns,
            socket.id,
            admission.reply.clone(),
        ));
        let forwarder = SocketForwarder { workers: self.clone(), transport, socket: admission.socket };
        socket.on_fallback(forwarder.clone());
        socket.on_disconnect(forwarder);
        socket.extensions.insert(PendingOutput(output));
        Ok(())
    }

    async fn admit(
        &self,
        socket: &SocketRef,
        output: &Arc<SocketOutput>,
        auth: String,
    ) -> Result<Admission, ConnectRefusal> {
        let ns = Namespace::new(socket.ns()).ok_or(ConnectRefusal::InvalidNamespace)?;
        if let Some(admission) = self.admit_inherited(socket, output).await {
            return admission;
        }
        // An inherited seat means that the namespace belonged to the chat before an upgrade in place.
        if InheritedSeats::take(socket).is_some() || output.transport.app_work().is_closing() {
            return Err(ConnectRefusal::Cut);
        }
        let request = serde_json::from_str::<RecoveryRequest>(&auth).ok();
        self.sessions.throttle_connect(request.as_ref().map(|it| pid_hash(&it.pid))).await?;
        let encode =
            |is_polling| self.encode_request(socket.req_parts(), output.transport.client_address(), is_polling);
        let id = self.router().add_socket(ns.as_str(), output.clone(), encode);
        let recovery_ms = self.wait_for(|router| router.worker_of(id).map(|worker| worker.recovery_ms)).await;
        let recovered = match request.zip(recovery_ms) {
            Some((request, gap_ms_max)) => {
                self.recover(id, output, &ns, &request, gap_ms_max).await?.map(|offset| (request.pid, offset))
            }
            None => None,
        };
        let has_session = recovered.is_some();
        let (pid, offset) = recovered.unwrap_or_else(|| (random_text::<PID_CHARS>(), Position(0)));
        let verdict = self.router().request_verdict(id, auth, pid_hash(&pid)).ok_or(ConnectRefusal::Cut)?;
        let (word, transport) = ("refused", &output.transport);
        match verdict.await.map_err(|_| ConnectRefusal::Cut)? {
            Verdict::Accept { sid, recovery } => {
                self.sessions.metrics.outcomes.count_admitted_client(has_session);
                let reply = connect_reply::build_connect_reply(socket.ns(), sid.as_str(), recovery.then_some(&pid));
                return Ok(Admission { socket: id, sid, reply, offset: recovery.then_some(offset) });
            }
            Verdict::Refuse(error) => {
                match connect_reply::whole_connect_error_substitution(socket.ns(), word, &error) {
                    Some(substitution) => transport.substitute_outbound_packet(substitution),
                    None => tracing::warn!(%ns, "a client is refused without the worker's error, which exceeds 64 KiB"),
                }
            }
            Verdict::RefuseTransport => {
                transport.substitute_outbound_packet(connect_reply::transport_error_substitution(socket.ns(), word));
                self.sessions.tasks.spawn(flush_and_close(transport.clone(), Vec::new()));
            }
        }
        self.sessions.metrics.count_refused_connection("not_admitted");
        self.sessions.metrics.outcomes.count_refused_client(ClientCause::Application);
        Err(ConnectRefusal::NotAdmitted(word.to_owned(), None))
    }
}
