//! A refused CONNECT, together with the details that the node needs to count it.

use moim_raft::command::{PidHash, User};

use crate::{
    chat::Chat,
    limits::outcomes::ClientCause,
    session::{connect::Connect, connect_error::ConnectRefusal, refusals::RefusedClient},
};

#[derive(Debug)]
pub struct Denial {
    /// `None` if no decision was made, for example because the client left.
    pub cause: Option<ClientCause>,
    /// What the client's token revealed.
    pub client: Box<RefusedClient>,
    pub refusal: ConnectRefusal,
}

impl Denial {
    pub fn new(cause: ClientCause, refusal: ConnectRefusal) -> Self {
        Self { cause: Some(cause), client: Box::default(), refusal }
    }

    pub fn with_signed_user(mut self, user: Option<User>) -> Self {
        self.client.signed_user = user;
        self
    }
}

impl From<ConnectRefusal> for Denial {
    fn from(refusal: ConnectRefusal) -> Self {
        let cause = match refusal {
            ConnectRefusal::Unauthorized(..) => Some(ClientCause::Malformed),
            ConnectRefusal::NotAdmitted(..) => Some(ClientCause::Application),
            _ => None,
        };
        Self { cause, client: Box::default(), refusal }
    }
}

impl Chat {
    /// Counts a denial, and returns the refusal to send. `pid` is the hash of the pid that the client sent.
    pub(super) fn count_denial(&self, connect: &Connect, denial: Denial, pid: Option<PidHash>) -> ConnectRefusal {
        let Denial { cause: Some(cause), client, refusal } = denial else { return denial.refusal };
        connect.transport.settle_arrival();
        self.sessions.count_refusal(
            cause,
            RefusedClient { pid, credentials: Some(connect.credentials), ..*client },
            refusal,
        )
    }
}
