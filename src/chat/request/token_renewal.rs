//! Renews and expires the tokens of connected clients. When a token expires, the connection is closed. A stock client
//! then calls its `auth` function again, reconnects and resumes its session.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{EventWorker, store_profile::PresentedProfile};
use crate::{
    auth::{AuthMode, KeyRemoval, TokenRefusal, claims::InfoSource},
    chat::{
        Chat,
        wire::{
            payload::EventPayload,
            refusal::{ChatRefusal, UNREADABLE_KEYS_REFUSAL},
        },
    },
    session::{graceful_close, seat::Seat},
};

impl Chat {
    /// Whenever a key is removed from its file, disconnects the clients whose token it signed. Never returns.
    pub async fn close_clients_on_key_removal(&self) {
        loop {
            self.auth.wait_for_key_removal().await;
            let is_revoked = |seat: &Arc<Seat>| {
                self.auth.may_have_lost_key(seat.signing_key(), seat.expires(), Some(KeyRemoval::FromFile))
            };
            let revoked = self.sessions.clients.all().into_iter().filter(|client| client.seats.iter().any(is_revoked));
            let closing: Vec<_> = revoked.map(graceful_close::notify_flush_and_close).collect();
            tracing::info!(clients = closing.len(), "a key was removed from jwt.keys: its clients have to reconnect");
            join_all(closing).await;
        }
    }
}

impl EventWorker {
    /// Accepts a new token for the same user.
    pub(super) async fn renew_token(&mut self, payload: &EventPayload<'_>) -> Result<Value, ChatRefusal> {
        let token = payload.token()?;
        let AuthMode::Tokens(tokens) = &self.chat.auth.mode else {
            return Err(payload.bad_request("this server asks for no tokens (its setting auth is not jwt)"));
        };
        let identity = tokens.check(&token, self.chat.cluster_time()).await.map_err(|why| match why {
            TokenRefusal::NoKeys => UNREADABLE_KEYS_REFUSAL,
            why => ChatRefusal::bad_token(why),
        })?;
        let source = InfoSource::of_token(&token, &identity, self.chat.cluster_time());
        if self.chat.canonical_user_in(&self.seat.ns, identity.user) != self.seat.user {
            return Err(ChatRefusal::bad_token("it belongs to another user, who needs a separate connection"));
        }
        if !identity.rights.namespaces.matches(self.seat.ns.as_str()) {
            return Err(ChatRefusal::bad_token(TokenRefusal::Namespace));
        }

        self.chat.seats.set_rights(&self.seat.holder, identity.rights.clone());
        self.rights = identity.rights;
        self.seat.set_token_expiry_and_key(identity.expires, identity.key);
        self.seat.set_user_info(identity.info.as_deref());
        let profile = PresentedProfile { info: identity.info.as_deref(), source, is_guest: false, is_recovery: false };
        let Seat { holder, ns, user, .. } = &*self.seat;
        self.chat.store_profile(holder, ns, user, profile).await;
        Ok(json!({ "expires": identity.expires.map(|expires| expires.as_secs()) }))
    }

    /// Waits until the client's token has expired, so that a new connection with it would be refused.
    pub(super) async fn wait_for_token_expiry(&self) {
        let Some(expires) = self.seat.expires() else { return std::future::pending().await };
        loop {
            // Recompute after each sleep, because the wall clock may have changed.
            match self.chat.auth.time_left(expires, self.chat.cluster_time()) {
                Duration::ZERO => return,
                // The timer is boxed, so that a socket without a token reserves no memory for it.
                left => Box::pin(sleep(left)).await,
            }
        }
    }

    /// Closes the client's connection and all its namespaces gracefully, as a planned shutdown does.
    pub(super) async fn close_connection(&self) {
        if let Some(transport) = self.seat.transport() {
            tracing::debug!(peer = %transport.client_address(), "a client's token has expired: it has to reconnect");
            graceful_close::notify_flush_and_close(self.chat.sessions.clients.of(&transport)).await;
        }
    }
}
