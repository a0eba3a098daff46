//! The handlers that the application has registered on one socket.
//!
//! moim keeps them itself because socketioxide runs each event in a separate task, drops events that arrive before
//! their handler is registered, and supports only one handler per event and one for the disconnect.
//!
//! The namespace's *connect handlers* register the socket's event and disconnect handlers. No other handler of the
//! socket starts while a connect handler is being polled. As in JavaScript, an early event therefore sees all the
//! handlers that were registered between two await points.

use std::{
    borrow::Cow,
    collections::HashMap,
    pin::pin,
    sync::{Arc, OnceLock},
};

use futures_util::future::{poll_fn, try_join_all};
use moim_raft::NodeId;
use parking_lot::Mutex;
use serde_json::json;
use socketioxide::{
    handler::Value,
    socket::{DisconnectReason, Socket},
};
use socketioxide_core::adapter::Room;
use tokio::sync::Notify;

use super::{
    HandlerFuture, NamespaceHandlers,
    admission_check::HandshakeAuth,
    middleware::{Event, Verdict},
    start_handler_eagerly,
};
use crate::{
    chat::{
        Chat,
        wire::{refusal::ChatRefusal, server_events::ERROR_EVENT},
    },
    client::{Transport, pending_work_tracker::JobGuard},
    session::seat::Seat,
    socketio::{
        PeerAdapter, SocketRef, SocketStateSaver,
        socket_disconnect::{self, SocketLifetimeGuard},
    },
};

/// Takes the socket, the event's data and its ack id.
pub type OnEvent =
    Arc<dyn Fn(Arc<Socket<PeerAdapter>>, Value, Option<i64>) -> Result<HandlerFuture, String> + Send + Sync>;

pub type OnDisconnect =
    Box<dyn Fn(&Arc<Socket<PeerAdapter>>, DisconnectReason) -> Result<HandlerFuture, String> + Send + Sync>;

/// Counts a running handler as pending work, both for its client and for the node.
pub type HandlerJobs = Arc<[JobGuard; 2]>;

pub struct SocketHandlers {
    pub chat: Chat,
    pub seat: Arc<Seat>,
    /// The handlers shared by all sockets of the namespace.
    pub of: Arc<NamespaceHandlers>,
    transport: Transport,
    registered: Mutex<RegisteredHandlers>,
    /// Wakes the socket's event task, which may be waiting for a handler to be registered.
    handlers_changed: Notify,
    /// The rooms that the socket was in when it disconnected, for its disconnect handlers.
    final_rooms: OnceLock<Vec<Room>>,
}

#[derive(Default)]
pub struct RegisteredHandlers {
    pub by_name: HashMap<Cow<'static, str>, Vec<OnEvent>>,
    pub fallback: Vec<OnEvent>,
    pub disconnecting: Vec<OnDisconnect>,
    pub disconnect: Vec<OnDisconnect>,
    connect_progress: ConnectHandlerProgress,
    /// The socket's disconnect, kept while a connect handler may still register a handler for it.
    pending_disconnect: Option<(Arc<Socket<PeerAdapter>>, DisconnectReason)>,
    /// True after the final disconnect handlers have started, or an upgrade has taken the socket. No handler runs then.
    is_closed: bool,
    /// Marks the socket as finished when dropped. Shared with running disconnect handlers.
    lifetime: Option<Arc<SocketLifetimeGuard>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ConnectHandlerProgress {
    #[default]
    NotStarted,
    BeingPolled,
    /// Waiting at an await point, or for the first poll.
    Suspended,
    Done,
}

/// The phase in which the connect handlers run. Dropping it marks them as done.
pub struct ConnectPhase {
    handlers: Arc<SocketHandlers>,
    _jobs: HandlerJobs,
}

impl ConnectPhase {
    /// Runs the connect handlers. If one cannot deserialize `auth`, the client receives an error and is disconnected.
    pub async fn run(self, socket: &Arc<Socket<PeerAdapter>>, last_node: Option<NodeId>) {
        let SocketHandlers { chat, seat, of: ns_handlers, .. } = &*self.handlers;
        if ns_handlers.connect.is_empty() {
            return;
        }
        // Wait for the session's earlier sockets to finish, here and on the node that last held the session.
        chat.hub.ended_before(&seat.holder, last_node).await;

        let auth = socket.extensions.get::<HandshakeAuth>().and_then(|auth| auth.0);
        let auth = &auth.map(|json| Value::Str(json.get().to_owned().into(), None));
        let mut connect_handlers = pin!(try_join_all(ns_handlers.connect.iter().map(|handler| async move {
            handler(socket, auth)?.await;
            Ok::<_, String>(())
        })));
        let handled = poll_fn(|cx| {
            self.handlers.registered.lock().connect_progress = ConnectHandlerProgress::BeingPolled;
            let polled = connect_handlers.as_mut().poll(cx);
            SocketStateSaver::save_changes_of(socket);
            self.handlers.set_progress_and_fire_disconnect(ConnectHandlerProgress::Suspended);
            polled
        });
        if let Err(error) = handled.await {
            let ChatRefusal { code, message, .. } = ChatRefusal::bad_auth(error);
            tracing::warn!(ns = socket.ns(), user = %seat.user, "a client was disconnected: {message}");
            // An error means that the client is already gone.
            _ = socket.emit(ERROR_EVENT, &json!({ "code": code, "message": message }));
            _ = socket_disconnect::disconnect_permanently(socket.clone().into());
        }
    }
}

impl Drop for ConnectPhase {
    fn drop(&mut self) {
        self.handlers.set_progress_and_fire_disconnect(ConnectHandlerProgress::Done);
    }
}

impl SocketHandlers {
    /// Creates a socket's handler table, and stores it in the socket's extensions.
    pub fn new(socket: &SocketRef, chat: &Chat, seat: &Arc<Seat>, transport: &Transport) -> Arc<Self> {
        let ns_handlers = chat.team.for_namespace(socket.ns());
        // A generic handler (one that takes socketioxide's socket type) may replace the chat's disconnect handler, so
        // that moim never sees the disconnect.
        let sees_disconnect = ns_handlers.as_ref().is_some_and(|ns_handlers| !ns_handlers.is_generic);
        let lifetime =
            sees_disconnect.then(|| Arc::new(chat.hub.lifetimes().register(seat.holder.clone(), transport.clone())));
        let handlers = Arc::new(Self {
            chat: chat.clone(),
            seat: seat.clone(),
            of: ns_handlers.unwrap_or_default(),
            transport: transport.clone(),
            registered: Mutex::new(RegisteredHandlers { lifetime, ..RegisteredHandlers::default() }),
            handlers_changed: Notify::new(),
            final_rooms: OnceLock::new(),
        });
        socket.extensions.insert(handlers.clone());
        handlers
    }

    /// The handlers of a socket. `None` if it has no session, because the application serves its namespace with
    /// socketioxide alone.
    pub fn of(socket: &Socket<PeerAdapter>) -> Option<Arc<Self>> {
        socket.extensions.get()
    }

    /// Returns `None` if the socket has already disconnected.
    pub fn begin_connect_phase(self: Arc<Self>) -> Option<ConnectPhase> {
        let mut registered = self.registered.lock();
        if registered.is_closed {
            return None;
        }
        registered.connect_progress = ConnectHandlerProgress::Suspended;
        drop(registered);
        Some(ConnectPhase { _jobs: self.begin_job(), handlers: self })
    }

    pub fn begin_job(&self) -> HandlerJobs {
        Arc::new([self.transport.app_work().handlers.begin(), self.chat.hub.work().begin()])
    }

    /// Ignored once the socket is closed, because a handler that captures its socket would never be dropped.
    pub fn register(&self, add: impl FnOnce(&mut RegisteredHandlers)) {
        let mut registered = self.registered.lock();
        if !registered.is_closed {
            add(&mut registered);
            self.handlers_changed.notify_waiters();
        }
    }

    /// The handlers for an event: the socket's own, else the namespace's, else the socket's fallback handlers. Waits
    /// while a connect handler may still register one. The list is empty if the application does not handle the event.
    pub async fn event_handlers(&self, event: &str) -> Vec<OnEvent> {
        use ConnectHandlerProgress::{BeingPolled, Done, NotStarted, Suspended};
        loop {
            // Created before the check, so that no later change is missed.
            let changed = self.handlers_changed.notified();
            let connect_progress = {
                let RegisteredHandlers { by_name, fallback, connect_progress, .. } = &*self.registered.lock();
                match (*connect_progress, by_name.get(event)) {
                    (Suspended | Done, Some(handlers)) => return handlers.clone(),
                    (Done, None) => return self.of.events.get(event).unwrap_or(fallback).clone(),
                    (Suspended, None) | (NotStarted | BeingPolled, _) => *connect_progress,
                }
            };
            tokio::select! {
                () = changed => {}
                // Once the transport is closed, a connect phase that has not begun never will.
                () = self.transport.closed(), if connect_progress == NotStarted => return Vec::new(),
            }
        }
    }

    /// Runs the application's middleware on an event. Returns its new data if a middleware has changed it.
    ///
    /// # Errors
    /// The reason why the event is refused.
    pub async fn run_middleware(
        &self,
        socket: &Arc<Socket<PeerAdapter>>,
        mut event: Event,
    ) -> Result<Option<Value>, String> {
        let mut is_changed = false;
        for middleware in &self.of.middleware {
            if let Verdict::Changed(payload) = middleware.check_event(socket.clone(), event.clone()).await? {
                event.replace_payload(&payload)?;
                is_changed = true;
            }
        }
        Ok(is_changed.then_some(event.data))
    }

    pub fn save_final_rooms(&self, socket: &Socket<PeerAdapter>) {
        self.final_rooms.get_or_init(|| socket.rooms());
    }

    /// The rooms that the socket was in when it disconnected, or `None` while it is connected.
    pub fn final_rooms(&self, socket: &Socket<PeerAdapter>) -> Option<Vec<Room>> {
        match self.final_rooms.get()? {
            // A kicked client also closes its connection, so a socket can be closed twice concurrently. socketioxide
            // may then remove its rooms before `save_final_rooms` reads them, so use the socket's saved state instead.
            rooms if rooms.is_empty() => Some(SocketStateSaver::of(socket)?.rooms()),
            rooms => Some(rooms.clone()),
        }
    }

    /// Calls the disconnect handlers, including any that a connect handler registers later.
    pub fn notify_disconnect(&self, socket: Arc<Socket<PeerAdapter>>, reason: DisconnectReason) {
        self.update_and_fire_disconnect(|registered| registered.pending_disconnect = Some((socket, reason)));
    }

    /// Drops all handlers without calling any, because the successor process inherits the socket.
    pub fn clear_for_upgrade(&self) {
        let _dropped_after_unlock = self.registered.lock().close_and_take_all();
    }

    fn set_progress_and_fire_disconnect(&self, progress: ConnectHandlerProgress) {
        self.update_and_fire_disconnect(|registered| registered.connect_progress = progress);
    }

    /// Applies `change`. Then, if the socket has disconnected, calls the disconnect handlers registered so far, and
    /// closes the table unless a connect handler may register more. While a connect handler is being polled, nothing is
    /// called; [`ConnectPhase::run`] comes back here after that poll.
    fn update_and_fire_disconnect(&self, change: impl FnOnce(&mut RegisteredHandlers)) {
        let mut registered = self.registered.lock();
        change(&mut registered);
        self.handlers_changed.notify_waiters();
        let may_register_more = match registered.connect_progress {
            ConnectHandlerProgress::BeingPolled => return,
            ConnectHandlerProgress::Suspended => true,
            ConnectHandlerProgress::NotStarted | ConnectHandlerProgress::Done => false,
        };
        let Some((socket, reason)) = registered.pending_disconnect.clone() else { return };

        let mut due = std::mem::take(&mut registered.disconnecting);
        due.append(&mut registered.disconnect);
        let lifetime = registered.lifetime.clone();
        let _dropped_after_unlock = if may_register_more { None } else { Some(registered.close_and_take_all()) };
        drop(registered);

        if let Some(saved) = SocketStateSaver::of(&socket) {
            saved.stop_saving();
        }
        for handler in due {
            match handler(&socket, reason) {
                Ok(run) => start_handler_eagerly(run, (lifetime.clone(), self.chat.hub.work().begin())),
                Err(error) => tracing::error!(ns = socket.ns(), "a disconnect handler was not called: {error}"),
            }
        }
    }
}

impl RegisteredHandlers {
    /// Returns the handlers, so that the caller can drop them without holding the lock.
    fn close_and_take_all(&mut self) -> Self {
        let closed = Self { connect_progress: ConnectHandlerProgress::Done, is_closed: true, ..Self::default() };
        std::mem::replace(self, closed)
    }
}

impl Chat {
    /// Saves the rooms that sockets joined without the chat noticing. Unless `all` is set, it covers only sockets with
    /// generic handlers (see [`SocketHandlers::new`]).
    pub fn save_sockets(&self, all: bool) {
        let needs_any_saving = all || self.team.by_namespace.values().any(|ns_handlers| ns_handlers.is_generic);
        if !needs_any_saving {
            return;
        }
        for socket in self.seats.all().into_iter().filter_map(|seat| seat.socket()) {
            if all || SocketHandlers::of(&socket).is_some_and(|handlers| handlers.of.is_generic) {
                SocketStateSaver::save_changes_of(&socket);
            }
        }
    }
}
