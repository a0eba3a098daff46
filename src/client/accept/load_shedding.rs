//! Applies [admission control](crate::client::admission) to the requests of the client port: a handshake waits for a
//! permit, and is *shed* (rejected, so that its client retries) if it gets none in time.
//!
//! Invariant: a client that disconnects while it waits costs nothing more, because hyper drops its request.

use std::{convert::Infallible, pin::pin, sync::Arc};

use axum::body::Body;
use http::{Request, Response};
use hyper::body::Incoming;
use tower::{Service, ServiceExt, service_fn};

use super::health_and_admission::{HealthCheckFn, session_rejection_response};
use crate::client::{
    address::ClientAddress,
    admission::{AdmissionControl, OVERLOADED, Overloaded},
    request::{ProxiedMarker, RejectedHandshakeMarker, is_engineio_path, opens_session, query_param},
    transport::table::Transports,
};

pub struct LoadShedding {
    pub admission: Arc<AdmissionControl>,
    pub transports: Transports,
    /// The health check from the [`AdmissionGate`](super::health_and_admission::AdmissionGate).
    pub check_health: HealthCheckFn,
}

impl LoadShedding {
    /// Wraps `inner` so that handshakes wait for admission. Other requests pass straight through.
    pub fn wrap<S>(
        self,
        inner: S,
    ) -> impl Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future: Send> + Clone
    where
        S: Service<Request<Incoming>, Response = Response<Body>, Error = Infallible, Future: Send> + Clone + Send,
    {
        let shedding = Arc::new(self);
        service_fn(move |mut request| {
            let shedding = shedding.clone();
            let inner = inner.clone();
            async move {
                if let Err(reason) = shedding.check_request(&mut request).await
                    && let Some(response) = session_rejection_response(&mut request, reason)
                {
                    return Ok(response);
                }
                inner.oneshot(request).await
            }
        })
    }

    /// Returns the reason if the request must be rejected. Requests of open sessions always pass, and carry a proxying
    /// node's queueing delay to the session's node.
    async fn check_request(&self, request: &mut Request<Incoming>) -> Result<(), &'static str> {
        if !is_engineio_path(request.uri()) || request.extensions().get::<RejectedHandshakeMarker>().is_some() {
            return Ok(());
        }
        if request.extensions().get::<ProxiedMarker>().is_some() {
            self.admission.polling_permits.delay.read_report(request.headers());
        } else if opens_session(request.uri()) {
            self.transports.track_connect(pin!(self.admit(request))).await.map_err(|Overloaded| OVERLOADED)?;
            // A drain may have begun meanwhile.
            (self.check_health)()?;
        } else {
            self.admission.polling_permits.delay.write_report(request.headers_mut());
        }
        Ok(())
    }

    async fn admit(&self, request: &mut Request<Incoming>) -> Result<(), Overloaded> {
        let Some(&ClientAddress(client)) = request.extensions().get() else { return Ok(()) };
        if query_param(request.uri(), "transport") == Some("websocket") {
            return self.admission.admit_websocket(client.ip()).await;
        }
        let permit = self.admission.admit_polling(client.ip()).await?;
        request.extensions_mut().insert(permit);
        Ok(())
    }
}
