//! Runs the application's admission checks on a connecting client.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::FutureExt;
use parking_lot::Mutex;
use serde_json::value::RawValue;

use super::identity::{IdentifiedClient, parse_user};
use crate::{
    chat::{
        Chat,
        app::admission_check::{AdmissionCheckResults, AdmittedData, Handshake, HandshakeAuth, Refusal},
    },
    session::connect_error::ConnectRefusal,
    socketio::{SocketRef, service},
};

impl Chat {
    /// The client is admitted only if all checks pass. A check may also change its user, or set the socket's data.
    pub(super) async fn run_admission_checks(
        &self,
        socket: &SocketRef,
        mut client: IdentifiedClient,
        auth: Option<Box<RawValue>>,
    ) -> Result<IdentifiedClient, ConnectRefusal> {
        let has_no_app_handlers = self.team.is_empty();
        if has_no_app_handlers {
            return Ok(client);
        }
        // Connect handlers read `auth` too, so it is stored even if the namespace has no checks.
        let auth = HandshakeAuth(auth.map(Arc::from));
        socket.extensions.insert(auth.clone());
        let Some(handlers) = self.team.for_namespace(socket.ns()).filter(|handlers| !handlers.admit.is_empty()) else {
            return Ok(client);
        };

        let address = service::transport_of_socket(socket).ok_or(ConnectRefusal::Cut)?.client_address().ip();
        let results = Arc::new(Mutex::new(AdmissionCheckResults::default()));
        for admit in &handlers.admit {
            let handshake = Handshake {
                user: client.user.as_str().to_owned(),
                guest: client.guest,
                headers: socket.req_parts().headers.clone(),
                address,
                auth: auth.clone(),
                socket: socket.clone(),
                admission: results.clone(),
            };
            // A panic counts as a transient refusal. Otherwise the client would wait for its CONNECT reply forever.
            let outcome = AssertUnwindSafe(async { admit(handshake).await }).catch_unwind().await;

            let mut results = results.lock();
            let created_refusals = std::mem::take(&mut results.refusals);
            match outcome.unwrap_or(Err(Refusal::ForNow)) {
                Ok(()) => {}
                Err(Refusal::Final(message)) => {
                    // `Refusal` carries only the message. `Handshake::refusal` has recorded the data that goes with it.
                    let created = created_refusals.into_iter().rfind(|(text, _)| *text == message);
                    let data = created.map(|(_, data)| data);
                    return Err(ConnectRefusal::NotAdmitted(message, data));
                }
                Err(Refusal::ForNow) => return Err(ConnectRefusal::Cut),
            }
            if let Some(user) = results.user.take() {
                client.user = self.canonical_user_in(&client.ns, parse_user(&user)?);
                client.guest = false;
            }
        }
        socket.extensions.insert(AdmittedData(std::mem::take(&mut results.lock().data)));
        Ok(client)
    }
}
