//! Application handlers, on the same connections, sessions and nodes as the chat.
//!
//! [`Handlers`] collects an application's handlers, and [`Builder`](crate::Builder) has the same methods for a server. Handlers take
//! arguments such as [`SocketRef`], [`Data`], [`State`] and [`Namespace`]. All other code, such as a game loop or an HTTP route, reaches
//! the clients through the [`Cluster`].
//!
//! ```no_run
//! use std::sync::{Arc, atomic::{AtomicU32, Ordering::Relaxed}};
//!
//! use moim::{Handlers, SocketRef, State};
//!
//! type Waves = Arc<AtomicU32>;
//!
//! let handlers = Handlers::default()
//!     .state(Waves::default())
//!     .on("/game", async |socket: SocketRef| socket.join("lobby"))
//!     .event("/game", "wave", async |socket: SocketRef, State(waves): State<Waves>| {
//!         let count = 1 + waves.fetch_add(1, Relaxed);
//!         // Reaches the lobby's sockets on all nodes.
//!         socket.to("lobby").emit("waved", &(socket.user(), count)).await.ok();
//!     });
//! ```
//!
//! A page of the manual follows. Its links to other pages work only in the repository, in `src/docs/extend/`.
//!
#![doc = include_str!("docs/extend/rust-handlers.md")]

mod broadcast_operators;
mod cluster_handle;
mod connect;
mod data_extractors;
mod error;
mod event;
mod extractor_macro;
mod fetched_socket;
pub(crate) mod legacy_socket_io;
mod namespace;
mod server_side_emit;
mod socket;
mod socket_io_handle;
mod state_extractor;

use std::sync::Arc;

use futures_util::future::FutureExt;

pub use self::{
    broadcast_operators::{BroadcastOperators, ConfOperators},
    cluster_handle::Cluster,
    connect::{ConnectHandler, DisconnectHandler},
    data_extractors::{Data, TryData},
    error::CallError,
    event::EventHandler,
    fetched_socket::FetchedSocket,
    namespace::{Member, Namespace, Published},
    server_side_emit::Answers,
    socket::SocketRef,
    socket_io_handle::SocketIo,
    state_extractor::State,
};
use self::{event::box_event_handler, state_extractor::find_unset_state_extractor};
pub use crate::chat::app::{
    admission_check::{Handshake, Refusal},
    middleware::{Event, Verdict},
    session_end_dispatch::{EndReason, SessionEnd},
};
use crate::{
    chat::app::{AppHandlers, NamespaceHandlers, middleware::Middleware, shared_handler_state::AppStateMap},
    socketio::ServerSideEmitHandlers,
};

/// An application's handlers by namespace. Cheap to clone.
///
/// A namespace that is named here is served, even if the configuration does not name it. A pattern such as
/// `/t/{tenant}/game` matches many namespaces, and its handlers run before theirs. The leading slash may be left out.
#[derive(Clone, Default)]
pub struct Handlers {
    app: AppHandlers,
    server_side: ServerSideEmitHandlers,
    cluster: Cluster,
    /// Clusters of the handlers that were merged into these. The program may have kept any of them.
    merged: Vec<Cluster>,
    /// Name of a state that was given twice.
    duplicate_state: Option<&'static str>,
    /// Namespaces with the names of the types that their handlers take.
    extractor_types: Vec<(String, Vec<&'static str>)>,
}

impl Handlers {
    /// Runs `handler` for each connection to a namespace. It takes socketioxide's extractors: the socket, a
    /// [`State<T>`](State), and with `Data<T>` the client's `auth`. The client gets `ready` when it has returned.
    ///
    /// A function that is generic over socketioxide's own `SocketRef<A>` can be used too. socketioxide itself then runs
    /// the events that it registers, in any order. An event that comes before it is registered gets the error
    /// `unknown_event`. The socket's `id` is not the one that clients know.
    pub fn on<H, T>(mut self, ns: &str, handler: H) -> Self
    where
        H: ConnectHandler<T>,
        T: 'static,
    {
        self.extractor_types.push((ns.to_owned(), H::takes()));
        self.namespace_handlers_mut(ns).is_generic |=
            H::takes().contains(&std::any::type_name::<crate::socketio::SocketRef>());
        self.namespace_handlers_mut(ns).connect.push(Arc::new(move |socket, auth| handler.read(socket, auth)));
        self
    }

    /// Does the same as [`on`](Self::on), with a function that takes only the socket. The closure need not name its type.
    /// A function that is generic over socketioxide's own `SocketRef<A>` fits only [`on`](Self::on).
    pub fn on_connect<F, Fut>(mut self, ns: &str, handler: F) -> Self
    where
        // The compiler prints the next line, including its comment, when a function does not match.
        F: Fn(SocketRef) -> Fut + Send + Sync + 'static, // for socketioxide's `SocketRef<A>`, use `Handlers::on`
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.namespace_handlers_mut(ns)
            .connect
            .push(Arc::new(move |socket, _| Ok(handler(socket.clone().into()).boxed())));
        self
    }

    /// Registers a handler of an event for each socket of a namespace. The first events reach it when the connect
    /// handler has returned. A handler that the connect handler registers with `socket.on` replaces it for that socket.
    pub fn event<H, T>(mut self, ns: &str, event: &str, handler: H) -> Self
    where
        H: EventHandler<T>,
        T: 'static,
    {
        self.extractor_types.push((ns.to_owned(), H::takes()));
        self.namespace_handlers_mut(ns).events.entry(event.to_owned()).or_default().push(box_event_handler(handler));
        self
    }

    /// Calls `judge` for each event of a namespace before its handler gets it, the chat's events included. An error
    /// refuses the event: the client's ack gets `{ ok: false, error: { code: "refused", message } }` with the error's
    /// text. Several functions are called in the order in which they were registered. The client's next events wait
    /// meanwhile.
    ///
    /// ```no_run
    /// use moim::{Event, Handlers, SocketRef};
    ///
    /// let handlers = Handlers::default().middleware("/game", async |socket: SocketRef, event: Event| {
    ///     if event.name == "move" && !socket.may_write("table") {
    ///         return Err("you only watch this game");
    ///     }
    ///     Ok(())
    /// });
    /// ```
    pub fn middleware<F, Fut, E>(self, ns: &str, judge: F) -> Self
    where
        F: Fn(SocketRef, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: std::fmt::Display,
    {
        self.middleware_with_verdict(ns, move |socket, event| {
            let judged = judge(socket, event);
            async move { judged.await.map(|()| Verdict::Allowed) }
        })
    }

    /// The same as [`middleware`](Self::middleware), but `judge` can also change the event. A retry of a message with the same
    /// `mid` is the same message, even if `judge` changes it differently.
    ///
    /// ```no_run
    /// use moim::{Event, Handlers, SocketRef, Verdict, serde_json::Value};
    ///
    /// let handlers = Handlers::default().middleware_with_verdict("/", async |_: SocketRef, event: Event| {
    ///     if !["message", "edit"].contains(&event.name.as_str()) {
    ///         return Ok::<_, &str>(Verdict::Allowed);
    ///     }
    ///     let mut message: Value = event.data().unwrap_or_default();
    ///     message["text"] = message["text"].as_str().ok_or("send plain text")?.replace("darn", "****").into();
    ///     Ok(Verdict::Changed(message))
    /// });
    /// ```
    pub fn middleware_with_verdict<F, Fut, E>(mut self, ns: &str, judge: F) -> Self
    where
        F: Fn(SocketRef, Event) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Verdict, E>> + Send + 'static,
        E: std::fmt::Display,
    {
        self.namespace_handlers_mut(ns)
            .middleware
            .push(Middleware::new(move |socket, event| judge(SocketRef::from(socket), event)));
        self
    }

    /// Gives all handlers a value, which they take as [`State<T>`](State). There is one value of each type. Each handler
    /// gets a copy, so share what changes in an `Arc`.
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        let mut added = AppStateMap::default();
        added.set::<State<T>, T>(value);
        self.duplicate_state = self.app.states.append(added).or(self.duplicate_state);
        self
    }

    /// Switches the chat off in a namespace: its clients cannot send `join`, `message` and the like, and get no `ready`.
    /// They still have sessions, with the same `id` after a reconnect.
    pub fn without_chat(mut self, ns: &str) -> Self {
        self.namespace_handlers_mut(ns).without_chat = true;
        self
    }

    /// Keeps the broadcasts of a namespace, so that a client that recovers gets those that it missed: see
    /// [Recovery](self#recovery). Each broadcast is then written to the log, like a message of the chat.
    pub fn keep_events(mut self, ns: &str) -> Self {
        self.namespace_handlers_mut(ns).keeps_events = true;
        self
    }

    /// Keeps the WebSockets of a namespace open through an [upgrade in place](self#restarts-and-upgrades). This includes
    /// [`keep_events`](Self::keep_events), because the clients do not notice the gap.
    pub fn keep_connections(mut self, ns: &str) -> Self {
        self.namespace_handlers_mut(ns).keeps_connections = true;
        self.keep_events(ns)
    }

    /// Adds other handlers after these, such as those of another module.
    pub fn merge(mut self, others: Self) -> Self {
        let Self { app, server_side, cluster, merged, duplicate_state, extractor_types } = others;
        for (ns, handlers) in app.by_namespace {
            self.namespace_handlers_mut(&ns).append(Arc::unwrap_or_clone(handlers));
        }
        self.duplicate_state = self.app.states.append(app.states).or(self.duplicate_state).or(duplicate_state);
        self.server_side.append(server_side);
        // Expose the newest `Cluster` handle, because clones of one builder share the first.
        let previous = std::mem::replace(&mut self.cluster, cluster);
        self.merged.extend(merged);
        self.merged.push(previous);
        self.extractor_types.extend(extractor_types);
        self
    }

    /// Calls `decide` for each client that connects to a namespace, before it gets a session there, and again when it
    /// returns. Several checks run in the order of their registration, until one refuses. A check can name the user and
    /// attach what it has found: see [`Handshake`].
    ///
    /// ```no_run
    /// use moim::handlers::{Handlers, Handshake, Refusal};
    ///
    /// let handlers = Handlers::default().admit("/game", async |client: Handshake| match client.user.as_str() {
    ///     "ada" => Ok(()),
    ///     _ => Err(Refusal::Final("not invited".to_owned())),
    /// });
    /// ```
    pub fn admit<F, Fut>(mut self, ns: &str, decide: F) -> Self
    where
        F: Fn(Handshake) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        self.namespace_handlers_mut(ns).admit.push(Arc::new(move |client| decide(client).boxed()));
        self
    }

    /// Runs `handler` when a session of a namespace has ended permanently, on any one node of the cluster. A client
    /// that reconnects in time resumes its session, so a restart of a node ends none.
    ///
    /// ```no_run
    /// use moim::handlers::{Handlers, SessionEnd};
    ///
    /// let handlers = Handlers::default().on_session_end("/game", async |end: SessionEnd| {
    ///     println!("{} has left the rooms {:?}", end.user, end.rooms);
    /// });
    /// ```
    ///
    /// The handler runs once for each session, with one exception: if its node dies or is cut off meanwhile, or stops
    /// and the handler takes longer than 5 seconds, another node calls it again from its beginning. The `id` is the
    /// same then, so it can make the handler idempotent: a message that has the `id` as its `mid`, for example, is
    /// stored once in any case.
    ///
    /// No end is lost, not even when all nodes stop at once. Sessions whose clients do not come back then end `session.ttl`
    /// after the cluster is up again. A handler that has panicked is not called again.
    ///
    /// The handler is called only for sessions whose client has connected to a node that had such a handler for the
    /// namespace.
    pub fn on_session_end<F, Fut>(mut self, ns: &str, handler: F) -> Self
    where
        F: Fn(SessionEnd) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.namespace_handlers_mut(ns).ended.push(Arc::new(move |end| handler(end).boxed()));
        self
    }

    fn namespace_handlers_mut(&mut self, ns: &str) -> &mut NamespaceHandlers {
        let slash = if ns.starts_with('/') { "" } else { "/" };
        Arc::make_mut(self.app.by_namespace.entry(format!("{slash}{ns}")).or_default())
    }

    /// The handlers as the chat calls them.
    pub(crate) fn app_handlers(&self) -> &AppHandlers {
        &self.app
    }

    /// # Errors
    /// Names a state that a handler takes and that was not given.
    pub(crate) fn check_state_extractors(&self) -> Result<(), String> {
        for (ns, types) in &self.extractor_types {
            if let Some(missing) = find_unset_state_extractor(&self.app.states, types) {
                return Err(format!(
                    "a handler of {ns} takes {missing}, which does not exist: give the handlers its value with \
                     state(value), and take it as moim::State"
                ));
            }
        }
        Ok(())
    }
}
