//! Continues the seats that this process inherited, along with their WebSockets, in an upgrade in place.
//!
//! The session is resumed through the log like any other, but the client does not notice: it receives no `ready`, only
//! the events after the last one that the old process played. If any are missing, the connection is cut, and the client
//! reconnects normally, possibly to a new session.

use std::{sync::Arc, time::Instant};

use moim_raft::command::Position;

use super::{
    attach_session::{FormerSession, SessionAwaitingSocket},
    identity::IdentifiedClient,
};
use crate::{
    auth::claims::InfoSource,
    chat::Chat,
    session::{
        connect::{Connect, ConnectReply},
        connect_error::TransientFailure,
        inherited_seats::InheritedSeat,
    },
};

impl Chat {
    pub(super) async fn continue_inherited_seat(
        &self,
        connect: &Connect,
        seat: InheritedSeat,
        played: Position,
    ) -> Result<(), TransientFailure> {
        let InheritedSeat { holder: epoch, ns, recovery, rights, expires, key, auth, info } = seat;
        let previous = self.sessions.inherited_session(&epoch, &connect.transport)?;
        let client = IdentifiedClient {
            ns,
            user: previous.user.clone(),
            guest: previous.guest,
            rights: Arc::new(rights),
            expires,
            signing_key: key,
            info,
            info_source: InfoSource::Cached,
            session_note: None,
            pid: None,
            offset: None,
            recovery,
            arrived_at: Instant::now(),
        };
        let client = match self.run_admission_checks(&connect.socket, client, auth).await {
            Ok(client) if client.user == previous.user => client,
            _ => return Err(TransientFailure("the new binary does not admit it as the same user")),
        };
        let attached = self.keep_session(&client, &previous, played, &connect.transport).await?;
        let session = SessionAwaitingSocket { attached, reply: ConnectReply::Suppressed, former: FormerSession::None };
        self.prepare_socket_for_seat(connect, &client, session)
    }
}
