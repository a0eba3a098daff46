//! Dispatches a client's events to the application's handlers, in order.

use std::{borrow::Cow, ops::ControlFlow, sync::Arc, time::Duration};

use futures_util::FutureExt;
use socketioxide::{
    handler::Value,
    socket::{DisconnectReason, Socket},
};

use super::{
    Worker,
    inbox::{ClientEvent, parts},
};
use crate::{
    chat::{
        app::{
            Own, begin, middleware,
            socket_handlers::{HandlerJobs, OnEvent},
        },
        wire::refusal::{Refused, cut},
    },
    limits::seldom::Seldom,
    socketio::{Ack, PeerAdapter, SavedSocket},
    workarounds::event_name,
};

/// An event as socketioxide delivers it, which may have an application handler.
pub struct Call {
    pub socket: Arc<Socket<PeerAdapter>>,
    pub data: Value,
    pub id: Option<i64>,
    pub jobs: HandlerJobs,
}

impl Call {
    /// Size of the event with its attachments.
    pub fn bytes(&self) -> usize {
        match &self.data {
            Value::Str(text, attachments) => {
                text.len() + attachments.iter().flatten().map(|one| one.len()).sum::<usize>()
            }
            Value::Bytes(bytes) => bytes.len(),
        }
    }

    /// Converts this into the form that the chat processes.
    pub fn event(self) -> ClientEvent {
        ClientEvent::new(&self.socket, self.data, self.id)
    }

    fn ack(&self) -> Ack {
        ClientEvent::new(&self.socket, Value::Str("".into(), None), self.id).ack
    }

    fn name(&self) -> String {
        match &self.data {
            Value::Str(text, _) => parts(&event_name::unmarked(text)).0,
            Value::Bytes(_) => String::new(),
        }
    }
}

fn unmarked(data: Value) -> Value {
    match data {
        Value::Str(text, attachments) => match event_name::unmarked(&text) {
            Cow::Borrowed(_) => Value::Str(text, attachments),
            Cow::Owned(text) => Value::Str(text.into(), attachments),
        },
        bytes => bytes,
    }
}

/// The end of a socket.
pub struct SocketEnd {
    /// The application's handlers on this socket.
    pub own: Arc<Own>,
    pub socket: Arc<Socket<PeerAdapter>>,
    pub reason: DisconnectReason,
}

impl SocketEnd {
    /// Calls the application's disconnect handlers.
    pub fn tell(self) {
        self.own.disconnected(self.socket, self.reason);
    }
}

/// Starts all handlers of an event that can deserialize its arguments.
///
/// # Errors
/// If none of them can.
fn begin_all(name: &str, handlers: &[OnEvent], Call { socket, data, id, jobs }: Call) -> Result<(), Refused> {
    static UNREAD: Seldom = Seldom::new(Duration::from_secs(60));
    let (data, mut refusals) = (unmarked(data), Vec::new());
    for handler in handlers {
        match handler(socket.clone(), data.clone(), id) {
            Ok(run) => {
                let socket = socket.clone();
                begin(run.map(move |()| SavedSocket::catch_up_with(&socket)).boxed(), jobs.clone());
            }
            Err(wrong) => refusals.push(Refused::arguments(name, wrong)),
        }
    }
    // The reason is left out, because it may repeat what the client has sent.
    if !refusals.is_empty() && UNREAD.is_due(&cut(name)) {
        tracing::warn!(
            ns = socket.ns(),
            event = cut(name),
            "a handler is not called, because it takes other arguments than the event has"
        );
    }
    match refusals.len() == handlers.len() {
        true => refusals.pop().map_or(Ok(()), Err),
        false => Ok(()),
    }
}

impl Worker {
    /// Dispatches an event to the application's handlers, or to the chat if there are none. Returns `Break` if the
    /// client's token expired while the event waited for its handler.
    pub(crate) async fn hand_out(&mut self, call: Call) -> ControlFlow<()> {
        let (Some(own), Some(transport)) = (self.own.clone(), self.seat.transport()) else {
            return ControlFlow::Continue(());
        };
        let name = call.name();
        let handlers = tokio::select! {
            biased;
            () = self.token_expired() => return ControlFlow::Break(()),
            handlers = own.handlers(&name) => handlers,
        };
        let event = || middleware::Event { name: name.clone(), data: call.data.clone() };
        if !own.of.middleware.is_empty()
            && let Err(why) = own.judge(&call.socket, event()).await
        {
            self.answer(&name, call.ack(), Err(Refused::by_program(why))).await;
            return ControlFlow::Continue(());
        }
        if !handlers.is_empty() {
            let ack = call.ack();
            if let Err(refused) = begin_all(&name, &handlers, call) {
                self.answer(&name, ack, Err(refused)).await;
            }
        } else if transport.take_event() {
            self.carry_out(call.event()).await;
        } else {
            self.answers.turn_away(&name, call.event().ack);
        }
        ControlFlow::Continue(())
    }
}
