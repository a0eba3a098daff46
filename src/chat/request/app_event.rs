//! Dispatches a client's events and its disconnect to the application's middleware and handlers, in order. An event
//! without a handler goes to the chat.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use futures_util::FutureExt;
use socketioxide::{
    handler::Value,
    socket::{DisconnectReason, Socket},
};

use super::{
    EventWorker,
    client_event::{ClientEvent, event_name},
};
use crate::{
    chat::{
        app::{
            SocketHandlers, middleware,
            socket_handlers::{HandlerJobs, OnEvent},
            start_handler_eagerly,
        },
        wire::refusal::{ChatRefusal, truncate_client_text},
    },
    limits::log_throttle::LogThrottle,
    socketio::{AckHandle, PeerAdapter, SocketStateSaver},
};

/// An event of an application that has handlers, though not necessarily one for this event.
pub struct AppHandlerEvent {
    pub socket: Arc<Socket<PeerAdapter>>,
    pub data: Value,
    /// The ack id, if the client requested an ack.
    pub id: Option<i64>,
    /// Makes a graceful shutdown wait for the event's handlers.
    pub jobs: HandlerJobs,
}

impl AppHandlerEvent {
    pub fn into_client_event(self) -> ClientEvent {
        ClientEvent::new(&self.socket, self.data, self.id)
    }

    fn ack_handle(&self) -> AckHandle {
        let unused_data = Value::Str("".into(), None);
        ClientEvent::new(&self.socket, unused_data, self.id).ack
    }
}

/// A socket's disconnect, queued for the application's disconnect handlers.
pub struct SocketEnd {
    /// The application's handlers on this socket.
    pub own: Arc<SocketHandlers>,
    pub socket: Arc<Socket<PeerAdapter>>,
    pub reason: DisconnectReason,
}

impl SocketEnd {
    pub fn call_disconnect_handlers(self) {
        self.own.notify_disconnect(self.socket, self.reason);
    }
}

/// Starts each of the event's handlers that can deserialize its arguments, and fails if none can.
fn start_app_event_handlers(
    name: &str,
    handlers: &[OnEvent],
    AppHandlerEvent { socket, data, id, jobs }: AppHandlerEvent,
) -> Result<(), ChatRefusal> {
    static BAD_ARGUMENTS_LOG_THROTTLE: LogThrottle = LogThrottle::new(Duration::from_secs(60));
    let mut refusals = Vec::new();
    for handler in handlers {
        match handler(socket.clone(), data.clone(), id) {
            Ok(run) => {
                let socket = socket.clone();
                let run_and_save = run.map(move |()| SocketStateSaver::save_changes_of(&socket));
                start_handler_eagerly(run_and_save.boxed(), jobs.clone());
            }
            Err(error) => refusals.push(ChatRefusal::bad_arguments(name, error)),
        }
    }

    // The reason is not logged, because it may quote the client's data.
    if !refusals.is_empty() && BAD_ARGUMENTS_LOG_THROTTLE.is_due(&truncate_client_text(name)) {
        tracing::warn!(
            ns = socket.ns(),
            event = truncate_client_text(name),
            "a handler was not called, because its parameters do not match the event's arguments"
        );
    }
    let all_refused = refusals.len() == handlers.len();
    if all_refused && let Some(refusal) = refusals.pop() {
        return Err(refusal);
    }
    Ok(())
}

impl EventWorker {
    /// Runs the application's middleware on an event, and then its handlers, or the chat if there are none. Returns
    /// `Break` if the client's token expired while the event waited for a handler to be registered.
    pub(crate) async fn dispatch_app_event(&mut self, mut app_event: AppHandlerEvent) -> ControlFlow<()> {
        let (Some(app), Some(transport)) = (self.app.clone(), self.seat.transport()) else {
            return ControlFlow::Continue(());
        };
        let name = event_name(&app_event.data);
        let handlers = tokio::select! {
            biased;
            () = self.wait_for_token_expiry() => return ControlFlow::Break(()),
            handlers = app.event_handlers(&name) => handlers,
        };

        // If a middleware changes a message, the chat still needs the original to recognise a retry.
        let mut original_data = None;
        if !app.of.middleware.is_empty() {
            let event = middleware::Event { name: name.clone(), data: app_event.data.clone() };
            match app.run_middleware(&app_event.socket, event).await {
                Ok(None) => {}
                Ok(Some(changed)) => original_data = Some(std::mem::replace(&mut app_event.data, changed)),
                Err(why) => {
                    self.send_ack(&name, app_event.ack_handle(), Err(ChatRefusal::by_app_middleware(why))).await;
                    return ControlFlow::Continue(());
                }
            }
        }

        if !handlers.is_empty() {
            let ack = app_event.ack_handle();
            if let Err(refused) = start_app_event_handlers(&name, &handlers, app_event) {
                self.send_ack(&name, ack, Err(refused)).await;
            }
            return ControlFlow::Continue(());
        }

        // The rate limit applies only to chat events, and until now it was not known that this event is one.
        let is_within_rate_limit = transport.admit_event();
        if is_within_rate_limit {
            let original_json = original_data.as_ref().and_then(Value::as_str).map(|json| &**json);
            self.process_event(app_event.into_client_event(), original_json).await;
        } else {
            self.acks.reject_rate_limited(&name, app_event.into_client_event().ack);
        }
        ControlFlow::Continue(())
    }
}
