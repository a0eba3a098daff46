//! The handlers of a team's program, as the chat calls them. [`handlers`](crate::handlers) has the functions with which a
//! program registers them.
//!
//! | file | purpose |
//! | --- | --- |
//! | `socket_handlers` | the handlers of one socket |
//! | `handshake`, `middleware` | a client that connects, and an event, before they are admitted |
//! | `session_end` | calls the handler of a session that has ended permanently |
//! | `states` | values that all handlers share |

pub mod handshake;
pub mod middleware;
pub mod session_end;
pub mod socket_handlers;
pub mod states;

use std::{collections::BTreeMap, panic::AssertUnwindSafe, sync::Arc};

use futures_util::future::{BoxFuture, FutureExt};
use socketioxide::{handler::Value, socket::Socket};

pub use self::socket_handlers::Own;
use self::{handshake::Admit, middleware::Middleware, session_end::OnEnd, socket_handlers::OnEvent, states::States};
use crate::socketio::{
    PeerAdapter,
    namespaces::{is_pattern, matches},
};

/// A handler whose arguments have been read.
pub type Run = BoxFuture<'static, ()>;

pub type OnConnect = Arc<dyn Fn(&Arc<Socket<PeerAdapter>>, &Option<Value>) -> Result<Run, String> + Send + Sync>;

/// All handlers of a program, by namespace.
#[derive(Clone, Default)]
pub struct Team {
    pub by_namespace: BTreeMap<String, Arc<Of>>,
    pub states: States,
}

/// The handlers of one namespace, or of all that a pattern stands for.
#[derive(Clone, Default)]
pub struct Of {
    pub admit: Vec<Admit>,
    pub connect: Vec<OnConnect>,
    pub events: BTreeMap<String, Vec<OnEvent>>,
    pub middleware: Vec<Middleware>,
    pub ended: Vec<OnEnd>,
    pub without_chat: bool,
    pub keeps_events: bool,
    pub keeps_connections: bool,
    /// True if a connect handler takes socketioxide's own socket. socketioxide itself calls the handlers that it registers.
    pub is_generic: bool,
}

impl Of {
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

impl Team {
    pub fn is_empty(&self) -> bool {
        self.by_namespace.is_empty()
    }

    /// The handlers of a namespace: those of each pattern that matches it, then those that were registered for its name.
    pub fn of(&self, ns: &str) -> Option<Arc<Of>> {
        let patterns = self.by_namespace.iter().filter(|(name, _)| is_pattern(name) && matches(name, ns));
        let named = self.by_namespace.get(ns).filter(|_| !is_pattern(ns));
        patterns.map(|(_, of)| of).chain(named).cloned().reduce(|mut all, more| {
            Arc::make_mut(&mut all).append(Arc::unwrap_or_clone(more));
            all
        })
    }

    /// The namespaces that a node serves: those of its configuration, then the others that have handlers.
    pub fn served<'a>(&'a self, configured: &'a [String]) -> impl Iterator<Item = &'a str> {
        let others = self.by_namespace.keys().filter(|ns| !configured.contains(ns));
        configured.iter().chain(others).map(String::as_str)
    }
}

/// Runs a handler up to its first wait. The rest runs in a task of its own, so that a slow handler does not delay the
/// client's next events. Handlers therefore begin in the order of their events, as in Socket.IO's own server.
///
/// `guard` is dropped when the handler has returned. It holds the [jobs](crate::client::work) that a planned stop waits for.
pub fn begin(run: Run, guard: impl Send + 'static) {
    // A panic ends only this handler, as in a task of its own. The panic hook has reported it.
    let mut run = AssertUnwindSafe(run).catch_unwind();
    // `unconstrained`, because tokio would otherwise let a handler wait at a free lock after many events.
    if tokio::task::unconstrained(&mut run).now_or_never().is_none() {
        tokio::spawn(run.map(move |_| drop(guard)));
    }
}
