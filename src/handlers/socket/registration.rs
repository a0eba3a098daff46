//! Registers handlers on one socket. If an event has several handlers, all are called, in registration order.

use std::{borrow::Cow, sync::Arc};

use futures_util::FutureExt;
use socketioxide::{
    handler::{self, MessageHandler, Value},
    socket::{DisconnectReason, Socket},
};

use super::SocketRef;
use crate::{
    chat::app::socket_handlers::{OnDisconnect, OnEvent, RegisteredHandlers},
    handlers::{
        DisconnectHandler,
        event::{EventHandler, box_event_handler},
        state_extractor::find_unset_state_extractor,
    },
    socketio::PeerAdapter,
};

impl SocketRef {
    /// Registers an event handler, which also receives events that the client has already sent. A client's handlers
    /// start in the order of its events, but one that awaits does not hold up the next.
    pub fn on<H, T>(&self, event: impl Into<Cow<'static, str>>, handler: H)
    where
        H: EventHandler<T>,
        T: 'static,
    {
        self.check_state_extractors::<H, T>();
        let event = event.into();
        let handler = box_event_handler(handler);
        match &self.handlers {
            Some(handlers) => {
                handlers.register(|registered| registered.by_name.entry(event).or_default().push(handler))
            }
            None => self.socket.on(event, SessionlessHandler(handler)),
        }
    }

    /// Registers a handler for all events that have no other handler. The chat then receives none of this client's
    /// events.
    pub fn on_fallback<H, T>(&self, handler: H)
    where
        H: EventHandler<T>,
        T: 'static,
    {
        self.check_state_extractors::<H, T>();
        let handler = box_event_handler(handler);
        match &self.handlers {
            Some(handlers) => handlers.register(|registered| registered.fallback.push(handler)),
            None => self.socket.on_fallback(SessionlessHandler(handler)),
        }
    }

    /// Logs an error if a handler takes a [`State`](crate::State) that does not exist.
    fn check_state_extractors<H: EventHandler<T>, T>(&self) {
        let Some(handlers) = &self.handlers else { return };
        if let Some(missing) = find_unset_state_extractor(&handlers.chat.team.states, &H::takes()) {
            tracing::error!(
                ns = self.ns(),
                "a handler of this namespace cannot run: {missing} was not given with state(value)"
            );
        }
    }

    /// Registers a disconnect handler. It starts after the handlers of all of the client's earlier events. If the
    /// client has already reconnected with the same id, the new socket's connect handlers wait up to 5 seconds for it.
    pub fn on_disconnect<H, T>(&self, handler: H)
    where
        H: DisconnectHandler<T>,
        T: 'static,
    {
        let handler: OnDisconnect = Box::new(move |socket, reason| handler.read(socket, reason));
        self.add_disconnect_handler(handler, |registered| &mut registered.disconnect);
    }

    /// Like [`on_disconnect`](Self::on_disconnect), but starts before any of those handlers.
    pub fn on_disconnecting<H, T>(&self, handler: H)
    where
        H: DisconnectHandler<T>,
        T: 'static,
    {
        let handler: OnDisconnect = Box::new(move |socket, reason| handler.read(socket, reason));
        self.add_disconnect_handler(handler, |registered| &mut registered.disconnecting);
    }

    fn add_disconnect_handler(
        &self,
        handler: OnDisconnect,
        list: fn(&mut RegisteredHandlers) -> &mut Vec<OnDisconnect>,
    ) {
        match &self.handlers {
            Some(handlers) => handlers.register(|registered| list(registered).push(handler)),
            None => self.socket.on_disconnect(SessionlessHandler(handler)),
        }
    }
}

/// A handler on a socket without a session, called directly by socketioxide.
struct SessionlessHandler<H>(H);

impl MessageHandler<PeerAdapter, Self> for SessionlessHandler<OnEvent> {
    fn call(&self, socket: Arc<Socket<PeerAdapter>>, data: Value, ack: Option<i64>) {
        match (self.0)(socket, data, ack) {
            Ok(run) => _ = tokio::spawn(run),
            Err(wrong) => tracing::debug!(wrong, "an event's arguments do not match its handler"),
        }
    }
}

impl handler::DisconnectHandler<PeerAdapter, Self> for SessionlessHandler<OnDisconnect> {
    fn call_with_defer(
        &self,
        socket: Arc<Socket<PeerAdapter>>,
        reason: DisconnectReason,
        remove: fn(Arc<Socket<PeerAdapter>>),
    ) {
        match (self.0)(&socket, reason) {
            Ok(run) => _ = tokio::spawn(run.map(move |()| remove(socket))),
            Err(_) => remove(socket),
        }
    }
}
