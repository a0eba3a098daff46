//! Queues a client's events and its disconnect, and runs the task that processes them, the socket's `EventWorker`.
//!
//! Invariants:
//! - Events are processed in arrival order. socketioxide runs each async handler in a separate task, where events could
//!   overtake each other. A socket therefore has one synchronous handler that only enqueues, and one task that
//!   processes the queue.
//! - The client's own `disconnect()` takes effect after everything that the client sent before.
//! - Application handlers follow the same order (`app_event`).

use std::{ops::ControlFlow, sync::Arc};

use futures_channel::mpsc;
use futures_util::StreamExt;
use socketioxide::{
    handler::{DisconnectHandler, MessageHandler, Value},
    socket::{DisconnectReason, Socket},
};
use tokio::task::coop::cooperative;

use super::{
    EventWorker,
    ack_writer::AckWriter,
    app_event::{AppHandlerEvent, SocketEnd},
    backend_hooks::{HookJob, HookState},
    client_event::{ClientEvent, QueuedEvent, copy_without_name_mark, event_name, event_name_and_payload},
    write_witness::{WriteWitness, Writer},
};
use crate::{
    auth::Rights,
    chat::{Chat, app::SocketHandlers, wire::refusal::CONNECTION_CLOSING},
    client::Transport,
    limits::outcomes::ClientCause,
    session::seat::{EVENT_QUEUE_BYTES_MAX, Seat},
    socketio::{PeerAdapter, SocketRef, socket_disconnect},
};

/// Per socket. Further events are refused.
const EVENT_QUEUE_EVENTS_MAX: usize = 16_384;

/// The data is boxed, because even an idle socket's queue holds memory for one item.
enum EventQueueItem {
    Event(Box<QueuedEvent>),
    /// The client or a handler called `disconnect()`.
    EndSession,
    /// Always the last item.
    CallDisconnectHandlers(Box<SocketEnd>),
}

/// Registers a socket's handlers. Call this in the middleware, so that they exist before the client receives its
/// CONNECT reply and starts sending.
pub fn register_socket_handlers(
    chat: &Chat,
    socket: &SocketRef,
    transport: &Transport,
    seat: Arc<Seat>,
    rights: Arc<Rights>,
    writer: Writer,
) {
    // The channel is unbounded so that a disconnect always fits. `EventQueue::has_capacity` limits the events.
    let (queue, items) = mpsc::unbounded();
    let acks = Arc::new(AckWriter::new(seat.clone(), WriteWitness::new(chat.sessions.clone(), writer)));
    let has_app_handlers = !chat.team.is_empty();
    let app = has_app_handlers.then(|| SocketHandlers::new(socket, chat, &seat, transport));
    let budget = chat.budget_of(&seat.user);
    let hook_state = HookState::new(transport.client_address().ip());
    let worker = EventWorker {
        chat: chat.clone(),
        seat: seat.clone(),
        acks: acks.clone(),
        budget,
        rights,
        app: app.clone(),
        hook_state,
        event_began: std::time::Instant::now(),
    };
    chat.tasks.spawn(run_event_worker(worker, items, transport.clone()));

    socket.on_fallback(EventQueue {
        chat: chat.clone(),
        transport: transport.clone(),
        seat: seat.clone(),
        queue: queue.clone(),
        acks: acks.clone(),
        app: app.clone(),
    });
    socket.on_disconnect(DisconnectListener {
        chat: chat.clone(),
        transport: transport.clone(),
        seat,
        queue,
        acks,
        app,
    });
}

/// Processes queued events until the socket is gone, which drops the queue's sender. Each item's future is boxed,
/// because otherwise every idle socket's task would reserve memory for it.
async fn run_event_worker(
    mut worker: EventWorker,
    mut items: mpsc::UnboundedReceiver<EventQueueItem>,
    transport: Transport,
) {
    'token_valid: loop {
        let item = tokio::select! {
            // Check the token first, so that a client cannot outlast its expiry by sending continuously.
            biased;
            () = worker.wait_for_token_expiry() => break 'token_valid,
            // `cooperative` yields now and then, so that a long queue does not starve other tasks.
            item = cooperative(items.next()) => item,
        };
        match item {
            None => return,
            Some(EventQueueItem::EndSession) => Box::pin(worker.end_session()).await,
            Some(EventQueueItem::Event(event)) => {
                let size = event.size();
                let flow = Box::pin(worker.process_queued_event(*event)).await;
                let is_backlog_empty = worker.seat.end_event(size);
                if is_backlog_empty {
                    transport.notify_events_handled();
                }
                let has_token_expired = flow.is_break();
                if has_token_expired {
                    break 'token_valid;
                }
            }
            Some(EventQueueItem::CallDisconnectHandlers(end)) => return end.call_disconnect_handlers(),
        }
    }

    // The token has expired. The remaining events are dropped, but a disconnect is still handled.
    Box::pin(worker.close_connection()).await;
    while let Some(item) = items.next().await {
        match item {
            EventQueueItem::EndSession => worker.chat.sessions.end_session(worker.seat.holder.clone()),
            EventQueueItem::CallDisconnectHandlers(end) => return end.call_disconnect_handlers(),
            EventQueueItem::Event(_) => {}
        }
    }
}

impl EventWorker {
    /// Returns `Break` if the client's token expired while the event waited for the application.
    async fn process_queued_event(&mut self, event: QueuedEvent) -> ControlFlow<()> {
        let QueuedEvent { socket, data, id, handler_jobs, hook_job } = event;
        self.hook_state.begin_event(hook_job.as_ref());
        if let Some(jobs) = handler_jobs {
            return self.dispatch_app_event(AppHandlerEvent { socket, data, id, jobs }).await;
        }
        self.process_event(ClientEvent::new(&socket, data, id), None).await;
        ControlFlow::Continue(())
    }
}

struct EventQueue {
    chat: Chat,
    transport: Transport,
    seat: Arc<Seat>,
    queue: mpsc::UnboundedSender<EventQueueItem>,
    acks: Arc<AckWriter>,
    app: Option<Arc<SocketHandlers>>,
}

impl MessageHandler<PeerAdapter, EventQueue> for EventQueue {
    fn call(&self, socket: Arc<Socket<PeerAdapter>>, data: Value, id: Option<i64>) {
        self.chat.metrics.outcomes.count_received_event();
        let data = copy_without_name_mark(data);
        let handler_jobs = self.app.as_ref().map(|app| app.begin_job());
        let hook_job = HookJob::begin(&self.chat, &self.transport, || event_name(&data));
        let event = QueuedEvent { socket, data, id, handler_jobs, hook_job };

        // Once the connection is closing, an ack may never be written. An event that requests an ack is then kept from
        // the application's handlers and backend, so that the client can safely send it again.
        if id.is_some() && event.may_reach_application() && self.transport.app_work().is_closing() {
            return self.reject_late_event(event.into_client_event());
        }

        let size = event.size();
        let backlog_bytes = self.seat.begin_event(size);
        // With handlers, `dispatch_app_event` applies the rate limit if the event turns out to be a chat event.
        let is_admitted = self.has_capacity(backlog_bytes) && (self.app.is_some() || self.transport.admit_event());
        if !is_admitted {
            return self.reject_excess_event(event.into_client_event(), size);
        }
        // An error means that the worker exited with its socket, so nobody is waiting for an ack.
        _ = self.queue.unbounded_send(EventQueueItem::Event(Box::new(event)));
    }
}

impl EventQueue {
    fn has_capacity(&self, backlog_bytes_with_event: usize) -> bool {
        backlog_bytes_with_event <= EVENT_QUEUE_BYTES_MAX && self.queue.len() < EVENT_QUEUE_EVENTS_MAX
    }

    /// Drops an event that arrived while the connection is closing. If earlier events that wait for the backend are
    /// keeping the connection open, the client gets a refusal. Otherwise it learns from the close itself.
    fn reject_late_event(&self, event: ClientEvent) {
        if !self.transport.app_work().hooks.is_idle() {
            let (name, _) = event_name_and_payload(&event.json);
            self.acks.reject(&name, event.ack, &CONNECTION_CLOSING);
        }
    }

    fn reject_excess_event(&self, event: ClientEvent, event_size: usize) {
        self.seat.end_event(event_size);
        let (name, _) = event_name_and_payload(&event.json);
        self.acks.reject_rate_limited(&name, event.ack);
    }
}

/// A socket's disconnect handler. After a deliberate disconnect it removes the socket from its namespace synchronously.
/// socketioxide ignores a CONNECT that arrives before the removal, and a stock client would wait forever for the reply.
struct DisconnectListener {
    chat: Chat,
    transport: Transport,
    seat: Arc<Seat>,
    queue: mpsc::UnboundedSender<EventQueueItem>,
    acks: Arc<AckWriter>,
    app: Option<Arc<SocketHandlers>>,
}

impl DisconnectListener {
    /// Queues the application's disconnect handlers behind the client's earlier events.
    fn queue_disconnect_handlers(&self, socket: &Arc<Socket<PeerAdapter>>, reason: DisconnectReason) {
        let Some(app) = &self.app else { return };
        app.save_final_rooms(socket);
        let end = SocketEnd { own: app.clone(), socket: socket.clone(), reason };
        let queued = self.queue.unbounded_send(EventQueueItem::CallDisconnectHandlers(Box::new(end)));
        if let Err(EventQueueItem::CallDisconnectHandlers(end)) = queued.map_err(mpsc::TrySendError::into_inner) {
            // The worker is gone. Use a new task, because the one that closed the socket may hold a lock.
            self.chat.tasks.spawn(async { end.call_disconnect_handlers() });
        }
    }
}

impl DisconnectHandler<PeerAdapter, DisconnectListener> for DisconnectListener {
    fn call_with_defer(
        &self,
        socket: Arc<Socket<PeerAdapter>>,
        reason: DisconnectReason,
        remove: fn(Arc<Socket<PeerAdapter>>),
    ) {
        let chat = self.chat.clone();
        let seat = self.seat.clone();
        let reason = socket_disconnect::corrected_disconnect_reason(&socket, reason);

        // The client or a handler called `disconnect()`. Both are permanent, but only for this namespace.
        if matches!(reason, DisconnectReason::ClientNSDisconnect | DisconnectReason::ServerNSDisconnect) {
            seat.vacate();
            // A client's DISCONNECT was already recorded by the transport on arrival, and a new CONNECT may have
            // followed. Forgetting the namespace would erase that CONNECT, so do it only if the server disconnected.
            if reason == DisconnectReason::ServerNSDisconnect {
                self.transport.forget_namespace(socket.ns());
            }
            let is_worker_gone = self.queue.unbounded_send(EventQueueItem::EndSession).is_err();
            if is_worker_gone {
                chat.release_seat(&seat);
            }
            self.queue_disconnect_handlers(&socket, reason);
            return remove(socket);
        }

        // Otherwise the whole connection ended, for example on a missing pong or an invalid packet.
        if reason == DisconnectReason::HeartbeatTimeout {
            chat.metrics.outcomes.count_refused_client(ClientCause::PingTimeout);
        }
        self.transport.report_if_malformed(reason);
        if self.transport.oversized_packet_bytes().is_some() {
            self.acks.witness.record_refusal(&seat.user, "too_large");
        }
        self.queue_disconnect_handlers(&socket, reason);
        let transport = self.transport.clone();
        self.chat.tasks.spawn(async move {
            // With long-polling, nothing else tells the transport that the connection has ended.
            transport.cut();
            chat.release_seat(&seat);
            remove(socket);
        });
    }
}
