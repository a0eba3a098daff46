//! Runs the application's admission checks on a connecting client.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;
use parking_lot::Mutex;
use serde_json::value::RawValue;

use super::identity::{IdentifiedClient, named};
use crate::{
    chat::{
        Chat,
        app::handshake::{AdmittedData, Findings, Handshake, HandshakeAuth, Refusal},
        wire::connect_error::Final,
    },
    socketio::{SocketRef, service},
};

impl Chat {
    /// Runs the application's admission checks. The client is admitted only if all of them pass.
    pub(super) async fn admit(
        &self,
        socket: &SocketRef,
        mut client: IdentifiedClient,
        auth: Option<Box<RawValue>>,
    ) -> Result<IdentifiedClient, Final> {
        if self.team.is_empty() {
            return Ok(client);
        }
        let auth = HandshakeAuth(auth.map(Arc::from));
        socket.extensions.insert(auth.clone());
        let Some(of) = self.team.of(socket.ns()).filter(|of| !of.admit.is_empty()) else { return Ok(client) };
        let address = service::transport(socket).ok_or(Final::Cut)?.peer().ip();
        let findings = Arc::new(Mutex::new(Findings::default()));
        for admit in &of.admit {
            let handshake = Handshake {
                user: client.user.as_str().to_owned(),
                guest: client.guest,
                headers: socket.req_parts().headers.clone(),
                address,
                auth: auth.clone(),
                socket: socket.clone(),
                findings: findings.clone(),
            };
            // A panic counts as a transient refusal. Otherwise the client would wait for its CONNECT reply forever.
            let asked = AssertUnwindSafe(async { admit(handshake).await }).catch_unwind().await;
            let mut findings = findings.lock();
            let refusals = std::mem::take(&mut findings.refusals);
            match asked.unwrap_or(Err(Refusal::ForNow)) {
                Ok(()) => {}
                Err(Refusal::Final(word)) => {
                    let data = refusals.into_iter().rfind(|(made, _)| *made == word).map(|(_, data)| data);
                    return Err(Final::NotAdmitted(word, data));
                }
                Err(Refusal::ForNow) => return Err(Final::Cut),
            }
            if let Some(user) = findings.user.take() {
                (client.user, client.guest) = (self.user_meant(named(&user)?), false);
            }
        }
        socket.extensions.insert(AdmittedData(std::mem::take(&mut findings.lock().data)));
        Ok(client)
    }
}
