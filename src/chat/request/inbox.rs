//! Queue for one client's events, between its socket and the worker that processes them.
//!
//! Invariants:
//! - Events are processed in the order in which they arrived. socketioxide runs every asynchronous handler in a
//!   separate task, so events could overtake each other. Therefore a socket has one synchronous handler, which only
//!   queues, and one task that processes the queued events.
//! - The client's own `disconnect()` takes effect after everything that the client sent before.
//! - Application handlers are part of the same order (`app_event`).

use std::sync::Arc;

use serde_json::value::RawValue;
use socketioxide::{
    handler::{DisconnectHandler, FromMessageParts, MessageHandler, Value},
    socket::{DisconnectReason, Socket},
};
use tokio::sync::mpsc::{self, error::TrySendError};

use super::{
    Worker,
    ack_writer::AnswerWriter,
    app_event::{Call, SocketEnd},
};
use crate::{
    auth::Rights,
    chat::{Chat, app::Own, delivery::seat::Seat},
    client::Transport,
    json,
    socketio::{Ack, PeerAdapter, SocketRef, lifetimes},
    workarounds::event_name,
};

/// Maximum number of events of one socket that may wait. Further ones are refused.
const EVENTS_MAX: usize = 16_384;
/// Maximum total size of one socket's unprocessed events, in bytes.
const BYTES_MAX: usize = 8 << 20;

/// An event as the client sent it.
pub struct ClientEvent {
    /// `["name", args…]`.
    pub json: String,
    pub is_binary: bool,
    pub ack: Ack,
}

impl ClientEvent {
    pub fn new(socket: &Arc<Socket<PeerAdapter>>, mut data: Value, id: Option<i64>) -> Self {
        let Ok(ack) = Ack::from_message_parts(socket, &mut data, &id);
        let (json, is_binary) = match data {
            Value::Str(text, attachments) => (event_name::unmarked(&text).into_owned(), attachments.is_some()),
            Value::Bytes(_) => (String::new(), true),
        };
        Self { json, is_binary, ack }
    }

    /// Size in the queue. It is never zero, so that a waiting event always counts.
    fn size(&self) -> usize {
        self.json.len().max(1)
    }
}

/// Returns the name and the first argument of an event, `["name", args…]`. A name that is not a string is converted to
/// text.
pub fn parts(json: &str) -> (String, Option<&str>) {
    let args: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    let name = args.first().map(|name| json::text(name.get()).unwrap_or_else(|_| name.get().to_owned()));
    (name.unwrap_or_default(), args.get(1).map(|payload| payload.get()))
}

/// A job in the queue. Its data is boxed, because the queue of an idle socket reserves memory for 32 jobs.
enum ClientJob {
    Event(Box<ClientEvent>),
    /// An event that may have an application handler.
    Call(Box<Call>),
    /// The end of the session, because the client or a handler has called `disconnect()`.
    Close,
    /// The end of a socket for which the application may have a disconnect handler. Always the last job.
    End(Box<SocketEnd>),
}

/// Registers the handlers of a socket. Call it in the middleware, so that they are there before the client can send
/// anything after its CONNECT reply.
pub fn register(chat: &Chat, socket: &SocketRef, transport: &Transport, seat: Arc<Seat>, rights: Arc<Rights>) {
    let (queue, jobs) = mpsc::channel(EVENTS_MAX);
    let answers = Arc::new(AnswerWriter::new(seat.clone()));
    let own = (!chat.team.is_empty()).then(|| Own::new(socket, chat, &seat, transport));
    let worker = Worker { chat: chat.clone(), seat: seat.clone(), answers: answers.clone(), rights, own: own.clone() };
    chat.tasks.spawn(work(worker, jobs, transport.clone()));
    socket.on_fallback(Inbox {
        transport: transport.clone(),
        seat: seat.clone(),
        queue: queue.clone(),
        answers,
        own: own.clone(),
    });
    socket.on_disconnect(Goodbye { chat: chat.clone(), transport: transport.clone(), seat, queue, own });
}

/// Processes the queued events. Ends when the socket is gone, which drops the queue's sender. The futures of the jobs
/// are boxed, because otherwise the task of every idle socket would reserve memory for them.
async fn work(mut worker: Worker, mut jobs: mpsc::Receiver<ClientJob>, transport: Transport) {
    let seat = worker.seat.clone();
    let is_done = |size| {
        if seat.end_event(size) {
            transport.has_become_idle();
        }
    };
    loop {
        let job = tokio::select! {
            // The token is checked first, so that a client that never stops sending cannot stay after its token has
            // expired.
            biased;
            () = worker.token_expired() => break,
            job = jobs.recv() => job,
        };
        match job {
            None => return,
            Some(ClientJob::Close) => worker.chat.end_session(worker.seat.holder.clone()),
            Some(ClientJob::Event(event)) => {
                let size = event.size();
                Box::pin(worker.carry_out(*event)).await;
                is_done(size);
            }
            Some(ClientJob::Call(call)) => {
                let size = call.bytes();
                let next = Box::pin(worker.hand_out(*call)).await;
                is_done(size);
                if next.is_break() {
                    break;
                }
            }
            Some(ClientJob::End(end)) => return end.tell(),
        }
    }
    Box::pin(worker.let_go()).await;
    while let Some(job) = jobs.recv().await {
        match job {
            ClientJob::Close => worker.chat.end_session(worker.seat.holder.clone()),
            ClientJob::End(end) => return end.tell(),
            ClientJob::Event(_) | ClientJob::Call(_) => {}
        }
    }
}

/// The handler of a socket's events.
struct Inbox {
    transport: Transport,
    seat: Arc<Seat>,
    queue: mpsc::Sender<ClientJob>,
    answers: Arc<AnswerWriter>,
    /// The application's handlers, if the socket may have any.
    own: Option<Arc<Own>>,
}

impl MessageHandler<PeerAdapter, Inbox> for Inbox {
    fn call(&self, socket: Arc<Socket<PeerAdapter>>, data: Value, id: Option<i64>) {
        if let Some(own) = &self.own {
            // An event whose ack could no longer be written is not started, so that the client can retry it.
            if id.is_none() || !self.transport.work().is_closing() {
                self.queue_call(Call { socket, data, id, jobs: own.begin_job() });
            }
            return;
        }
        let event = ClientEvent::new(&socket, data, id);
        if self.seat.begin_event(event.size()) > BYTES_MAX || !self.transport.take_event() {
            return self.turn_away(event);
        }
        if let Err(TrySendError::Full(ClientJob::Event(event))) = self.queue.try_send(ClientJob::Event(Box::new(event)))
        {
            self.turn_away(*event);
        }
    }
}

impl Inbox {
    /// Queues an event that may have an application handler. `limits.events` does not apply to it, unless it turns out
    /// to be a chat event.
    fn queue_call(&self, call: Call) {
        let size = call.bytes();
        let fits = self.seat.begin_event(size) <= BYTES_MAX;
        let refused = match fits.then(|| self.queue.try_reserve()) {
            Some(Ok(place)) => return place.send(ClientJob::Call(Box::new(call))),
            Some(Err(TrySendError::Closed(()))) => return,
            Some(Err(TrySendError::Full(()))) | None => call.event(),
        };
        self.seat.end_event(size);
        self.answers.turn_away(&parts(&refused.json).0, refused.ack);
    }

    fn turn_away(&self, event: ClientEvent) {
        self.seat.end_event(event.size());
        let (name, _) = parts(&event.json);
        self.answers.turn_away(&name, event.ack);
    }
}

/// The disconnect handler of a socket. If the disconnect is deliberate, the handler is synchronous: socketioxide
/// removes the socket from the namespace only after the handler has returned. A CONNECT that arrives earlier is ignored
/// and gets no reply, for which a stock client would wait forever.
struct Goodbye {
    chat: Chat,
    transport: Transport,
    seat: Arc<Seat>,
    queue: mpsc::Sender<ClientJob>,
    own: Option<Arc<Own>>,
}

impl Goodbye {
    /// Queues the application's disconnect handler behind the handlers of everything that the client sent before.
    fn tell_own(&self, socket: &Arc<Socket<PeerAdapter>>, reason: DisconnectReason) {
        let Some(own) = &self.own else { return };
        own.leave(socket);
        let end = SocketEnd { own: own.clone(), socket: socket.clone(), reason };
        match self.queue.try_reserve() {
            Ok(place) => place.send(ClientJob::End(Box::new(end))),
            // Application code is not called here, because the task that has ended the socket may hold a lock.
            Err(_) => _ = self.chat.tasks.spawn(async { end.tell() }),
        }
    }
}

impl DisconnectHandler<PeerAdapter, Goodbye> for Goodbye {
    fn call_with_defer(
        &self,
        socket: Arc<Socket<PeerAdapter>>,
        reason: DisconnectReason,
        remove: fn(Arc<Socket<PeerAdapter>>),
    ) {
        let (chat, seat) = (self.chat.clone(), self.seat.clone());
        let reason = lifetimes::end_reason(&socket, reason);
        // The client or a handler has called `disconnect()`. Both are permanent, but only for this namespace.
        if matches!(reason, DisconnectReason::ClientNSDisconnect | DisconnectReason::ServerNSDisconnect) {
            seat.vacate();
            // The transport has recorded the client's own DISCONNECT when the packet arrived, and perhaps a new CONNECT
            // after it. The call below would delete the record of that CONNECT, so it is only made if the server ended
            // the session.
            if reason == DisconnectReason::ServerNSDisconnect {
                self.transport.left(socket.ns());
            }
            if self.queue.try_send(ClientJob::Close).is_err() {
                chat.give_up(&seat);
            }
            self.tell_own(&socket, reason);
            return remove(socket);
        }
        self.tell_own(&socket, reason);
        let transport = self.transport.clone();
        self.chat.tasks.spawn(async move {
            // The connection failed, for example because of a missing pong or an invalid packet. If the client polls,
            // nothing else notifies the transport.
            transport.cut();
            chat.give_up(&seat);
            remove(socket);
        });
    }
}
