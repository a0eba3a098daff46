//! Authenticates a connecting client: by its own claim, by its token, or through the application's backend.

use moim_raft::{
    Ticket,
    command::{Command, Holder},
    level,
};
use serde_json::value::RawValue;

use super::{
    attach::pid_hash,
    identity::{ConnectRequest, IdentifiedClient},
};
use crate::{
    auth::{
        Backend, Mode,
        hook::{Admitted, Denied},
    },
    chat::{Chat, wire::connect_error::Final},
    socketio::{SocketRef, service},
};

impl Chat {
    /// # Errors
    /// If the client is refused. `Cut` means that it may retry. Every other refusal is permanent.
    pub(super) async fn identify(
        &self,
        socket: &SocketRef,
        auth: Option<&RawValue>,
    ) -> Result<IdentifiedClient, Final> {
        let connect = ConnectRequest::read(socket.ns(), auth, socket.req_parts())?;
        let pid = connect.pid().map(|pid| pid_hash(&pid));
        let client = match &self.auth.mode {
            Mode::Open => {
                let is_checked = self.team.of(socket.ns()).is_some_and(|of| !of.admit.is_empty());
                connect.believed(&self.auth, is_checked).and_then(|identity| connect.client(&self.auth, identity))
            }
            Mode::Tokens(tokens) => {
                let identity = connect.by_token(tokens, self.time()).await?;
                connect.client(&self.auth, identity)
            }
            // Boxed, because otherwise every task would reserve memory for this future.
            Mode::Hook(hook) => Box::pin(self.ask_backend(hook, connect, socket)).await,
        }?;
        // Only authenticated clients count against the rate limit, so nobody else can delay them.
        self.wait_for_turn(&self.turns, pid).await?;
        Ok(IdentifiedClient { user: self.user_meant(client.user), ..client })
    }

    async fn ask_backend(
        &self,
        hook: &Backend,
        connect: ConnectRequest<'_>,
        socket: &SocketRef,
    ) -> Result<IdentifiedClient, Final> {
        let transport = service::transport(socket).ok_or(Final::Cut)?;
        let note = connect.pid().and_then(|pid| {
            self.store.read(|state| {
                let session = state.session_of_pid(&pid_hash(&pid)).filter(|session| session.ns == connect.ns)?;
                state.note_of(&session.sid)
            })
        });
        let question = connect.question(transport.peer().ip())?;
        let observe = |outcome, took| self.metrics.asked_hook(outcome, took);
        let admitted = hook.admit(&question, note, self.time(), observe).await;
        let Admitted { identity, note } = admitted.map_err(|denied| match denied {
            Denied::Final(reason) => Final::Unauthorized(reason),
            Denied::Passing => Final::Cut,
        })?;
        Ok(IdentifiedClient { note, ..connect.client(&self.auth, Some(identity))? })
    }

    /// Stores the backend's note with a session. If there is none when the client reconnects, the backend is called
    /// again.
    pub(super) fn note(&self, by: &Holder, note: Option<&Vec<u8>>) {
        if let Some(note) = note.filter(|_| self.store.supports(level::SESSION_NOTES)) {
            self.store.propose(Command::Note { by: by.clone(), note: note.clone() }, Ticket::nobody());
        }
    }
}
