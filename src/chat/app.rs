//! Stores and calls the application's Rust handlers. Applications register them through [`handlers`](crate::handlers).
//!
//! | file | purpose |
//! | --- | --- |
//! | `socket_handlers` | the handlers of one socket |
//! | `admission_check`, `middleware` | checks on a connecting client and on an incoming event |
//! | `session_end_dispatch` | calls handlers when a session has ended permanently |
//! | `shared_handler_state` | values that all handlers share |

pub mod admission_check;
pub mod middleware;
pub mod session_end_dispatch;
pub mod shared_handler_state;
pub mod socket_handlers;

use std::{collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc};

use futures_util::future::{BoxFuture, FutureExt};
use socketioxide::{handler::Value, socket::Socket};

pub use self::socket_handlers::SocketHandlers;
use self::{
    admission_check::AdmissionCheck, middleware::Middleware, session_end_dispatch::OnSessionEnd,
    shared_handler_state::AppStateMap, socket_handlers::OnEvent,
};
use crate::socketio::{
    PeerAdapter,
    namespaces::{is_namespace_pattern, namespace_matches_pattern},
};

/// The future of a handler whose arguments have been extracted.
pub type HandlerFuture = BoxFuture<'static, ()>;

pub type OnConnect =
    Arc<dyn Fn(&Arc<Socket<PeerAdapter>>, &Option<Value>) -> Result<HandlerFuture, String> + Send + Sync>;

#[derive(Clone, Default)]
pub struct AppHandlers {
    pub by_namespace: BTreeMap<String, Arc<NamespaceHandlers>>,
    pub states: AppStateMap,
}

/// The handlers of one namespace, or of every namespace that matches a pattern.
#[derive(Clone, Default)]
pub struct NamespaceHandlers {
    /// A connecting client must pass all of these checks.
    pub admit: Vec<AdmissionCheck>,
    pub connect: Vec<OnConnect>,
    pub events: BTreeMap<String, Vec<OnEvent>>,
    pub middleware: Vec<Middleware>,
    pub ended: Vec<OnSessionEnd>,
    pub without_chat: bool,
    /// True if broadcasts carry their offset as an extra argument.
    pub keeps_events: bool,
    /// True if WebSockets stay open through an upgrade in place.
    pub keeps_connections: bool,
    /// True if a connect handler takes socketioxide's socket type. Handlers registered on that socket are called by
    /// socketioxide, not by moim.
    pub is_generic: bool,
}

impl NamespaceHandlers {
    /// Adds other handlers after these.
    pub fn append(&mut self, others: Self) {
        let Self {
            admit,
            connect,
            events,
            middleware,
            ended,
            without_chat,
            keeps_events,
            keeps_connections,
            is_generic,
        } = others;
        self.admit.extend(admit);
        self.connect.extend(connect);
        for (event, handlers) in events {
            self.events.entry(event).or_default().extend(handlers);
        }
        self.middleware.extend(middleware);
        self.ended.extend(ended);
        self.without_chat |= without_chat;
        self.keeps_events |= keeps_events;
        self.keeps_connections |= keeps_connections;
        self.is_generic |= is_generic;
    }
}

impl AppHandlers {
    pub fn is_empty(&self) -> bool {
        self.by_namespace.is_empty()
    }

    /// The handlers of a namespace: first those of each matching pattern, then those registered under its exact name.
    pub fn for_namespace(&self, ns: &str) -> Option<Arc<NamespaceHandlers>> {
        let patterns = self
            .by_namespace
            .iter()
            .filter(|(name, _)| is_namespace_pattern(name) && namespace_matches_pattern(name, ns));
        let exact = if is_namespace_pattern(ns) { None } else { self.by_namespace.get(ns) };
        patterns.map(|(_, handlers)| handlers).chain(exact).cloned().reduce(|mut merged, next| {
            Arc::make_mut(&mut merged).append(Arc::unwrap_or_clone(next));
            merged
        })
    }

    /// The namespaces that a node serves: the configured ones, then any others that have handlers.
    pub fn served_namespaces<'a>(&'a self, configured: &'a [String]) -> impl Iterator<Item = &'a str> {
        let others = self.by_namespace.keys().filter(|ns| !configured.contains(ns));
        configured.iter().chain(others).map(String::as_str)
    }
}

/// Runs a handler until it first yields. The remainder runs in a separate task, so that a slow handler does not delay
/// the client's next events. Handlers therefore start in the order of their events, as in Socket.IO's own server.
///
/// `guard` is dropped when the handler returns. It marks the handler as pending work, which a graceful stop waits for.
pub fn start_handler_eagerly(run: HandlerFuture, guard: impl Send + 'static) {
    // A panic aborts only this handler, as it would in a separate task. The panic hook has already reported it.
    let mut run = AssertUnwindSafe(run).catch_unwind();
    // Without `unconstrained`, tokio would make a handler yield at an uncontended lock after many events.
    let has_finished = tokio::task::unconstrained(&mut run).now_or_never().is_some();
    if !has_finished {
        tokio::spawn(run.map(move |_| drop(guard)));
    }
}
