//! Application handlers, which run on the same connections, sessions and nodes as the chat.
//!
//! [`Handlers`] collects an application's handlers, and [`Builder`](crate::Builder) offers the same methods. Handlers
//! take arguments such as [`SocketRef`], [`Data`], [`State`] and [`Namespace`]. Other code, such as a game loop or an
//! HTTP route, reaches the clients through the [`Cluster`].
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
/// Any namespace named here is served, even if the configuration omits it. A pattern such as `/t/{tenant}/game` matches
/// many namespaces, and its handlers run before theirs. The leading slash is optional.
#[derive(Clone, Default)]
pub struct Handlers {
    app: AppHandlers,
    server_side: ServerSideEmitHandlers,
    cluster: Cluster,
    /// The `Cluster` handles that `merge` has replaced. They still get the node, as the application may hold them.
    merged_clusters: Vec<Cluster>,
    /// The name of a state type that was provided twice.
    duplicate_state: Option<&'static str>,
    /// Each handler's namespace, and the type names of its arguments.
    extractor_types: Vec<(String, Vec<&'static str>)>,
}

impl Handlers {
    /// Runs `handler` for each connection to a namespace. It takes socketioxide's extractors: the socket, a
    /// [`State<T>`](State), and `Data<T>` for the client's `auth`. The client receives `ready` once it returns.
    ///
    /// A function that is generic over socketioxide's `SocketRef<A>` also works, with caveats. socketioxide runs the
    /// event handlers that it registers, in any order. An event that arrives before its handler is registered fails
    /// with `unknown_event`. The socket's `id` is not the one that clients see.
    pub fn on<H, T>(mut self, ns: &str, handler: H) -> Self
    where
        H: ConnectHandler<T>,
        T: 'static,
    {
        self.extractor_types.push((ns.to_owned(), H::takes()));
        let takes_socketioxide_socket = H::takes().contains(&std::any::type_name::<crate::socketio::SocketRef>());
        let handlers = self.namespace_handlers_mut(ns);
        handlers.is_generic |= takes_socketioxide_socket;
        handlers.connect.push(Arc::new(move |socket, auth| handler.read(socket, auth)));
        self
    }

    /// Like [`on`](Self::on), for a function that takes only the socket, so that a closure needs no type annotation. A
    /// function that is generic over socketioxide's `SocketRef<A>` must use [`on`](Self::on).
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

    /// Registers an event handler for every socket in a namespace. It starts receiving events once the connect handler
    /// has returned. A handler registered there with `socket.on` overrides it for that socket.
    pub fn event<H, T>(mut self, ns: &str, event: &str, handler: H) -> Self
    where
        H: EventHandler<T>,
        T: 'static,
    {
        self.extractor_types.push((ns.to_owned(), H::takes()));
        self.namespace_handlers_mut(ns).events.entry(event.to_owned()).or_default().push(box_event_handler(handler));
        self
    }

    /// Calls `judge` before each event in a namespace is handled, including chat events. An error refuses the event,
    /// and its text becomes the `message` in the client's ack: `{ ok: false, error: { code: "refused", message } }`.
    /// Middleware runs in registration order, and the client's next events wait for it.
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

    /// Like [`middleware`](Self::middleware), but `judge` can also change the event. A retry with the same `mid` counts
    /// as the same message, even if `judge` changes it differently.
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

    /// Provides a value that handlers extract as [`State<T>`](State). There is one value per type. Each handler
    /// receives a clone, so put mutable state in an `Arc`.
    pub fn state<T: Clone + Send + Sync + 'static>(mut self, value: T) -> Self {
        let mut added = AppStateMap::default();
        added.set::<State<T>, T>(value);
        let duplicate = self.app.states.append(added);
        self.duplicate_state = duplicate.or(self.duplicate_state);
        self
    }

    /// Disables the chat in a namespace: its clients cannot send `join`, `message` and so on, and receive no `ready`.
    /// They still have sessions, and keep their `id` across reconnects.
    pub fn without_chat(mut self, ns: &str) -> Self {
        self.namespace_handlers_mut(ns).without_chat = true;
        self
    }

    /// Sends a namespace's broadcasts as Socket.IO's `connectionStateRecovery` does, with the offset as an extra argument
    /// instead of a separate event: see [Recovery](self#recovery).
    pub fn keep_events(mut self, ns: &str) -> Self {
        self.namespace_handlers_mut(ns).keeps_events = true;
        self
    }

    /// Keeps a namespace's WebSockets open through an [upgrade in place](self#restarts-and-upgrades). Implies
    /// [`keep_events`](Self::keep_events), because the clients do not notice the gap.
    pub fn keep_connections(mut self, ns: &str) -> Self {
        self.namespace_handlers_mut(ns).keeps_connections = true;
        self.keep_events(ns)
    }

    /// Appends other handlers, such as those from another module.
    pub fn merge(mut self, others: Self) -> Self {
        let Self { app, server_side, cluster, merged_clusters, duplicate_state, extractor_types } = others;
        for (ns, handlers) in app.by_namespace {
            self.namespace_handlers_mut(&ns).append(Arc::unwrap_or_clone(handlers));
        }
        let new_duplicate = self.app.states.append(app.states);
        self.duplicate_state = new_duplicate.or(self.duplicate_state).or(duplicate_state);
        self.server_side.append(server_side);
        // Clones of one builder share its `Cluster` handle. Adopt the handle of `others`, so that each clone can get a
        // separate one by merging its own handlers.
        let previous = std::mem::replace(&mut self.cluster, cluster);
        self.merged_clusters.extend(merged_clusters);
        self.merged_clusters.push(previous);
        self.extractor_types.extend(extractor_types);
        self
    }

    /// Calls `decide` whenever a client connects or reconnects to a namespace, before it is given a session. Checks run
    /// in registration order until one refuses. A check can set the user and attach data: see [`Handshake`].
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

    /// Runs `handler` on one node of the cluster when a session in a namespace has ended permanently. A client that
    /// reconnects in time resumes its session, so restarting a node does not end any.
    ///
    /// ```no_run
    /// use moim::handlers::{Handlers, SessionEnd};
    ///
    /// let handlers = Handlers::default().on_session_end("/game", async |end: SessionEnd| {
    ///     println!("{} has left the rooms {:?}", end.user, end.rooms);
    /// });
    /// ```
    ///
    /// The handler runs once per session, with one exception: if its node dies or is cut off while it runs, or stops
    /// and the handler takes more than 5 seconds, another node runs it again from the start. Use the `id`, which stays
    /// the same, to make it idempotent: a message with the `id` as its `mid`, for example, is stored only once.
    ///
    /// No end is lost, even if all nodes stop at once. Sessions whose clients do not return then end `session.ttl`
    /// after the cluster is back up. A handler that panics is not retried.
    ///
    /// The handler is called only if the session's client connected to a node that had one for the namespace.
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

    pub(crate) fn app_handlers(&self) -> &AppHandlers {
        &self.app
    }

    /// # Errors
    /// If a handler takes a `State` that was not provided.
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
