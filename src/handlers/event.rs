//! The trait for an application's event handlers, implemented for async functions.

use std::{any::type_name, sync::Arc};

use futures_util::future::FutureExt;
use socketioxide::{
    handler::{FromMessage, FromMessageParts, Value},
    socket::Socket,
};

use crate::{
    chat::app::{HandlerFuture, socket_handlers::OnEvent},
    socketio::PeerAdapter,
};

/// An asynchronous function that handles an event. It takes up to 16 of socketioxide's extractors, such as
/// [`SocketRef`](super::SocketRef), `Data<T>`, [`State<T>`](super::State) and
/// [`AckSender`](crate::adapter::AckSender).
#[diagnostic::on_unimplemented(
    message = "this function cannot handle events",
    note = "it has to be asynchronous, return nothing, and take only extractors for events, such as `SocketRef`, `Data<T>`, `AckSender` and `State<T>` with a `T` that is `Clone`",
    note = "`SocketRef`, `SocketIo` and `State` come from `moim`, not from `socketioxide`",
    note = "it must not hold a non-`Send` value, such as an `Rc` or a `std::sync::Mutex` guard, across an `.await`"
)]
pub trait EventHandler<T>: Send + Sync + 'static {
    /// Extracts the function's arguments from an event.
    ///
    /// # Errors
    /// If an argument cannot be extracted.
    fn read(&self, socket: Arc<Socket<PeerAdapter>>, data: Value, ack: Option<i64>) -> Result<HandlerFuture, String>;

    /// The type names of the function's arguments.
    fn takes() -> Vec<&'static str>;
}

/// Erases the handler's type, so that the chat can call it.
pub fn box_event_handler<T: 'static>(handler: impl EventHandler<T>) -> OnEvent {
    Arc::new(move |socket, data, ack| handler.read(socket, data, ack))
}

impl<F, Fut> EventHandler<()> for F
where
    F: FnOnce() -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = ()> + Send + 'static,
{
    fn read(&self, _: Arc<Socket<PeerAdapter>>, _: Value, _: Option<i64>) -> Result<HandlerFuture, String> {
        let handler = self.clone();
        Ok(async move { handler().await }.boxed())
    }

    fn takes() -> Vec<&'static str> {
        Vec::new()
    }
}

macro_rules! event_handler {
    ([$($part:ident),*], $last:ident) => {
        #[allow(non_snake_case, unused_mut, reason = "arguments are named like their types")]
        impl<F, Fut, M, $($part,)* $last> EventHandler<(M, $($part,)* $last)> for F
        where
            F: FnOnce($($part,)* $last) -> Fut + Clone + Send + Sync + 'static,
            Fut: Future<Output = ()> + Send + 'static,
            $($part: FromMessageParts<PeerAdapter> + Send + 'static,)*
            $last: FromMessage<PeerAdapter, M> + Send + 'static,
        {
            fn read(&self, socket: Arc<Socket<PeerAdapter>>, mut data: Value, ack: Option<i64>) -> Result<HandlerFuture, String> {
                $(let $part = $part::from_message_parts(&socket, &mut data, &ack).map_err(|e| e.to_string())?;)*
                let $last = $last::from_message(socket, data, ack).map_err(|e| e.to_string())?;
                let handler = self.clone();
                Ok(async move { handler($($part,)* $last).await }.boxed())
            }

            fn takes() -> Vec<&'static str> {
                vec![$(type_name::<$part>(),)* type_name::<$last>()]
            }
        }
    };
}

/// Implements the trait for functions of every arity up to the given list. The last argument is listed first.
macro_rules! event_handlers {
    ($last:ident $(, $first:ident $(, $part:ident)*)?) => {
        event_handler!([$($first $(, $part)*)?], $last);
        $(event_handlers!($last $(, $part)*);)?
    };
}

event_handlers!(Z, A, B, C, D, E, G, H, I, J, K, L, N, O, P, Q);
