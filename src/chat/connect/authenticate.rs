//! Authenticates a connecting client: by the name it claims, by its token, or through the application's backend.

use std::pin::pin;

use moim_raft::{
    Ticket,
    command::{Command, SessionEpoch},
    level,
};
use serde_json::value::RawValue;
use tokio::time::{sleep, timeout};

use super::{
    denial::Denial,
    identity::{ConnectRequest, IdentifiedClient},
};
use crate::{
    auth::{
        AuthHookClient, AuthMode,
        claims::InfoSource,
        hook::{AuthHookAdmission, AuthHookDenial, AuthHookRequest, LoginFailure},
    },
    chat::Chat,
    client::Transport,
    limits::outcomes::ClientCause,
    session::{connect::Connect, connect_error::ConnectRefusal, pid_hashes},
    socketio::{SocketRef, service},
};

impl Chat {
    /// Authenticates a client, waits for the connect rate limit, and runs the application's admission checks.
    ///
    /// # Errors
    /// If the client is refused. `Cut` means that it may retry. Every other refusal is permanent.
    pub(super) async fn authenticate_and_check(
        &self,
        connect: &Connect,
        auth: Option<Box<RawValue>>,
    ) -> Result<IdentifiedClient, ConnectRefusal> {
        let socket = &connect.socket;
        let request = ConnectRequest::read(socket.ns(), auth.as_deref(), socket.req_parts())?;
        let pid_hash = request.pid().map(|pid| pid_hashes::of_chat(&pid));
        let authenticated = self.authenticate(socket, request).await;
        let client = authenticated.map_err(|denial| self.count_denial(connect, denial, pid_hash))?;

        // Only authenticated clients count against the rate limit, so nobody else can delay them.
        self.sessions.throttle_connect(pid_hash).await?;

        let signed_user = client.expires.is_some().then(|| client.user.clone());
        let checked = self.run_admission_checks(socket, client, auth).await;
        checked.map_err(|refusal| {
            let denial = Denial::from(refusal).with_signed_user(signed_user);
            self.count_denial(connect, denial, pid_hash)
        })
    }

    async fn authenticate(&self, socket: &SocketRef, request: ConnectRequest<'_>) -> Result<IdentifiedClient, Denial> {
        let client = match &self.auth.mode {
            AuthMode::Open => {
                let has_admission_checks =
                    self.team.for_namespace(socket.ns()).is_some_and(|handlers| !handlers.admit.is_empty());
                let identity = request.claimed_identity(&self.auth, has_admission_checks)?;
                request.into_client(&self.auth, identity)
            }
            AuthMode::Tokens(tokens) => {
                let (identity, info_source) = request.token_identity(tokens, self.cluster_time()).await?;
                request.into_client(&self.auth, identity).map(|client| IdentifiedClient { info_source, ..client })
            }
            // Boxed, because otherwise every task would reserve memory for this future.
            AuthMode::Hook(hook) => Box::pin(self.authenticate_by_hook(hook, request, socket)).await,
        }?;
        Ok(IdentifiedClient { user: self.canonical_user_in(&client.ns, client.user), ..client })
    }

    /// Authenticates through the backend. Its decision is kept with the session as a *note*, which can spare the call
    /// when the client returns.
    async fn authenticate_by_hook(
        &self,
        hook: &AuthHookClient,
        request: ConnectRequest<'_>,
        socket: &SocketRef,
    ) -> Result<IdentifiedClient, Denial> {
        let transport = service::transport_of_socket(socket).ok_or(ConnectRefusal::Cut)?;
        let stored_note = request.pid().and_then(|pid| {
            self.store.read(|state| {
                let session =
                    state.session_of_pid(&pid_hashes::of_chat(&pid)).filter(|session| session.ns == request.ns)?;
                state.session_note(&session.sid)
            })
        });

        let hook_request = request.hook_request(transport.client_address().ip())?;
        let admitted = self.wait_for_hook(hook, &hook_request, stored_note, &transport).await;
        let AuthHookAdmission { identity, note } = admitted.map_err(|failure| match failure {
            LoginFailure::Denied(AuthHookDenial::Final(reason)) => {
                Denial::new(ClientCause::Application, ConnectRefusal::Unauthorized(reason))
            }
            LoginFailure::Denied(AuthHookDenial::Passing) => Denial::new(ClientCause::Hook, ConnectRefusal::Cut),
            LoginFailure::NotSent => ConnectRefusal::Cut.into(),
        })?;
        let info_source = if note.is_some() { InfoSource::Current } else { InfoSource::Cached };
        Ok(IdentifiedClient { session_note: note, info_source, ..request.into_client(&self.auth, Some(identity))? })
    }

    async fn wait_for_hook(
        &self,
        hook: &AuthHookClient,
        request: &AuthHookRequest<'_>,
        note: Option<Vec<u8>>,
        transport: &Transport,
    ) -> Result<AuthHookAdmission, LoginFailure> {
        // A node that is stopping still admits clients, but sends those in a long queue to another node.
        let stopping = async {
            sleep(hook.endpoint.timeout).await;
            self.told_to_stop.cancelled().await;
        };
        let abandoned = async {
            tokio::select! {
                () = transport.closed() => {}
                () = stopping => {}
            }
        };
        let observe = |outcome, took| self.metrics.record_hook_request(outcome, took);
        let mut login = pin!(hook.log_in(request, note, self.cluster_time(), observe, abandoned));

        // A client that waits for a saturated backend, or gives up, must not count as one that this node has left
        // without a reply. If the backend fails instead, the client counts as refused.
        let early_result = timeout(hook.endpoint.timeout, &mut login).await;
        if matches!(early_result, Err(_) | Ok(Err(LoginFailure::NotSent))) {
            transport.settle_arrival();
        }
        match early_result {
            Ok(result) => result,
            Err(_) => login.await,
        }
    }

    /// Stores the backend's note with a session. Without a note, the backend is called again when the client
    /// reconnects.
    pub(super) fn store_backend_note(&self, by: &SessionEpoch, note: Option<&Vec<u8>>) {
        if let Some(note) = note
            && self.store.cluster_supports(level::SESSION_NOTES)
        {
            self.store.propose(Command::Note { by: by.clone(), note: note.clone() }, Ticket::fire_and_forget());
        }
    }
}
